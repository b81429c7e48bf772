"""Direct server return for the IPs that BGP advertises: where their packets arrive, and which nodes serve them.

segment.py finds the links to the routers. shares.py divides the connections, with inputs.py, servers.py and route_policy.py.
"""
