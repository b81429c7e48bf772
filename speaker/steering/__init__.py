"""Traffic steering: nftables rules that keep connections open when an IP moves between nodes, and that bypass dead endpoints.

forwarding/ and avoidance/ work independently. Each has a pure state machine, whose result rules/ renders.
runner.py feeds the machines, loading/ keeps their tables up to date, and probe/ tests the network.
"""
