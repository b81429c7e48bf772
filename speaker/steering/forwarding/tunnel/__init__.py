"""The VXLAN tunnel that carries forwarded packets from one node's IP to another's, so that no frame has a client's source IP.

    node b:  eth0 -> forwarding rules -> metallb-py0 -> UDP to a's IP
    node a:  metallb-py0 -> delivery rules -> eth0, as if the client had sent it there

    state.py           its ends, and what the rest of forwarding knows of it
    messages.py        what a packet's TTL says to the node at the other end
    layout.py          the peers, and the interface on which each pool's packets are delivered
    rules.py           the nftables rules that check the sender, deliver packets and lower the MSS, with syntax.py
    device.py          puts both into the kernel
    peer_tests.py      finds out which nodes answer
    return_routes.py   checks that this node can reply to clients

runner.py drives them.
"""
