"""Judges whether this node's kube-proxy has its rules. Start at kube_proxy.py."""
