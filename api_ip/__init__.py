"""`metallb-py api-ip`: keeps one IP on a control plane node whose API server is ready. Start reading at election.py."""
