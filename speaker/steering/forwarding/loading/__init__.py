"""Keeps the nftables table of connection forwarding up to date, and compares it with conntrack."""
