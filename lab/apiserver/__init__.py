"""Runs etcd and kube-apiserver without the rest of a cluster, for `python -m lab apiserver` and for tests."""
