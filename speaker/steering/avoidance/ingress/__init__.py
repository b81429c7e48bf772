"""Plans the redirects of an ingress controller's connections to Pod IPs. Start at pod_ips.py."""
