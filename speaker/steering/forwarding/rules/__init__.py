"""Renders the nftables table of connection forwarding. Pure.

forward_rules.py     the whole table; start here
connection_sets.py   remembering this node's own connections
forward_chains.py    forwarding the other packets, with bucket_maps.py and next_hop_rules.py
table.py             collecting the chains, and hooking them into the interfaces
families.py          the expressions that differ between IPv4 and IPv6
"""
