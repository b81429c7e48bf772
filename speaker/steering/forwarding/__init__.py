"""Connection forwarding: keeps open connections alive when their packets begin to arrive at another node.

A connection works only on the node that has its conntrack entry, and any other node would reset it. So a node that gets a
packet which its conntrack does not know asks the other nodes in turn. That is the *lap*. It runs in the kernel, and the
speakers keep no record of connections.

    lap/                the nftables rules, and what a speaker tells them. Start here
    tunnel/             carries packets between the nodes, and tests whom it reaches
    direct_return.py    divides an IP's new connections among nodes, with service_shares.py and bgp/

runner.py drives them. docs/development/forwarding.md is the specification.
"""
