"""The lap: the way of a packet from the node at which it arrives, its *hub*, to the node that has its connection.

Example: an IP has moved from node a to node b, while a connection is open on a.
1. Its next packet reaches b, whose conntrack does not know it. b sends it to a, as a question.
2. a's conntrack knows it, so a sends it back as "found". Any other node would have sent it back as "not here".
3. b's kernel remembers a, and sends it this packet and all later ones. a replies directly to the client.

    rules.py          renders the rules, with ip_rules.py. ../tunnel/messages.py says what a packet's TTL means on its way
    nodes.py          chooses the nodes to ask
    ips.py            knows where each IP's connections were before, and notices when they may have moved
    route_changes.py  decides when all BGP IPs are unsettled
    own_faults.py     finds the IPs whose connections this node can no longer serve
    drains.py         counts the connections that this node still has after a move
    tables.py         keeps the rules in the kernel
"""
