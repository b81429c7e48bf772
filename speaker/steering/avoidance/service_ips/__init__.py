"""Plans the redirects of external IPs and cluster IPs. Start at external_ips.py."""
