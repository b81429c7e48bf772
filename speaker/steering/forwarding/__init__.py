"""Connection forwarding: keeps open connections alive when an external IP moves to another node.

A connection works only on the node that has its conntrack entry, and any other node would reset it. So nftables rules keep
the packets of a node's own connections, and forward the other packets to the nodes that served the IP before.
Connections are hashed into 256 *buckets*. A bucket's *server* is the node that gets its new connections, and earlier servers
*drain* their old ones. Together these nodes are the bucket's *ring*, which a packet travels until a node recognises it.
Normally the announcing node holds all buckets. With direct server return, several nodes each hold a *share* of them.
The announcing node is also called the IP's *owner*. Packets travel between nodes in a VXLAN *tunnel*.

Example: an IP moves from node a to node b, while connection X is open on a.
1. b delays its gratuitous ARP, and asks a which nodes have connections. a answers, and copies X from conntrack to its rules.
2. b loads rules that forward unknown packets to a. Then b announces the IP, and serves all new connections.
3. X's packets now reach b, which forwards them to a. a recognises X, and replies directly to the client.
4. When X has ended, a reports that it has no connections left. Both nodes remove their rules.

Start reading at machine/forwarder.py, which runner.py drives. docs/development/steering.md is the specification.
Each of these folders imports only those below it:

    machine/    the state machine
    routing/    from rings to next hops, which rules/ renders and loading/ loads
    ring_state/ which nodes have connections to each IP
    model/      rings and next hops

tunnel/ keeps and tests the tunnel. direct_return.py, service_shares.py and bgp/ divide an IP among nodes.
"""
