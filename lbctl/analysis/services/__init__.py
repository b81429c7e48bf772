"""One Service: which nodes announce it, and the state of its IPs, endpoints and ports."""
