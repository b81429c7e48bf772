"""What endpoint avoidance and connection forwarding both need to load their nftables rules. It imports neither of them.

environment.py bundles what both must know about the node: whether its Service proxy works with nftables (proxy_support.py),
and which networks its Pods have (pod_routes.py). kernel_support.py tries and closes a table, and job.py retries failed work.
"""
