"""Traffic steering: nftables rules that keep connections through a move, and that avoid dead endpoints.

The two parts work independently. Each has a pure state machine, and a module that renders its result:

    forwarder.py -> forward_rules.py    passes packets to the node that has their connection
    avoider.py   -> avoid_rules.py      sends new connections past the endpoints of a dead node

runner.py feeds the machines. kernel.py and loader.py keep their tables up to date, and table.py runs nft.
"""
