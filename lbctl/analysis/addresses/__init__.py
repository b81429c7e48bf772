"""The IP address pools: their usage, and IPs that do not belong in them."""
