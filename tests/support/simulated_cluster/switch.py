"""The hosts, and the switches between them: who reaches whom, and where an Ethernet frame goes."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from typing import Final

from config.model import IPAddress
from tests.support.simulated_cluster.plan import FIRST, HOST_NUMBERS, SECOND, Network
from tests.support.simulated_cluster.world import World

FRAME_S: Final = 0.0002
FIRST_RETRANSMISSION_S: Final = 0.2
LONGEST_WAIT_S: Final = 12.8
"""TCP would back off further, but a client of the API server gives up by then and connects again."""
Receiver = Callable[[bytes], None]


class Host:
    """A machine. `dead_links` are the networks on which it is silent, although it runs.

    `delay_s` slows its link for memberlist, pings and probes by ARP, in each direction. `send_loss` and `receive_loss` are the
    shares of its packets that its links lose, except between it and the hosts that it `shares_uplink_with`.
    """

    def __init__(self, name: str, networks: Collection[Network] = (FIRST, SECOND)) -> None:
        self.name = name
        self.networks = networks
        self.powered = True
        self.paused = False
        self.dead_links: list[Network] = []
        self.delay_s = 0.0
        self.send_loss = 0.0
        self.receive_loss = 0.0
        self.shares_uplink_with: Collection[Host] = ()
        self.received_bytes = 0
        self.answers_arp: Callable[[Host], bool] = lambda _asker: True
        """Whether it answers a speaker's next request for its own address. A router may have a rate limit."""
        number = HOST_NUMBERS.get(name) or 10 + int(name.removeprefix("n"))
        self.macs = {network: bytes([2, 0, 0, 0, network.number, number]) for network in networks}

    def __repr__(self) -> str:
        return self.name


def loss_between(sender: Host, to: Host) -> float:
    """Return the share of packets that are lost in one direction."""
    if sender is to or to in sender.shares_uplink_with:
        return 0
    return 1 - (1 - sender.send_loss) * (1 - to.receive_loss)


class Switch:
    """Call changed() after changing a Host."""

    def __init__(self, world: World, nodes: Collection[Host]) -> None:
        self.listeners: list[Callable[[], None]] = []
        self.filters: list[Callable[[Host, Network, bytes], bool]] = []
        """Each sees every frame with its sender, and returns whether to drop it."""
        self.on_arp_request: list[Callable[[Host], None]] = []
        """Called with the sender of each link test or check of a neighbor. The model builds no frames for those."""
        self.outsiders = {name: Host(name) for name in HOST_NUMBERS}
        """The control plane, the client and the routers, which never fail."""
        self._world = world
        self._cuts: list[tuple[Collection[Host], Collection[Host]]] = []
        self._receivers: dict[Network, dict[Receiver, Host]] = defaultdict(dict)
        self._ports: dict[IPAddress | bytes, tuple[Host, Network]] = {}
        for host in (*nodes, *self.outsiders.values()):
            for network in host.networks:
                for address in (host.macs[network], network.address(host.name, 4), network.address(host.name, 6)):
                    self._ports[address] = host, network

    def port_of(self, address: IPAddress | bytes) -> tuple[Host, Network]:
        """Return who has an IP or MAC address, and where."""
        return self._ports[address]

    def has_port(self, address: IPAddress) -> bool:
        return address in self._ports

    def changed(self) -> None:
        for listener in self.listeners:
            listener()
        self._world.changed()

    @contextmanager
    def cut(self, some: Collection[Host], others: Collection[Host]) -> Iterator[None]:
        """Within the context, nothing passes between two groups of hosts."""
        self._cuts.append((some, others))
        self.changed()
        try:
            yield
        finally:
            self._cuts.remove((some, others))
            self.changed()

    def passes(self, sender: Host, to: Host, network: Network = FIRST) -> bool:
        if sender.paused or to.paused:
            return False
        return self.connects(sender, to, network)

    def connects(self, sender: Host, to: Host, network: Network = FIRST) -> bool:
        """Return whether frames pass, or will as soon as neither host is paused."""
        for host in (sender, to):
            if not host.powered or network not in host.networks or network in host.dead_links:
                return False
        return not (self._cuts and self._is_cut(sender, to))

    def _is_cut(self, sender: Host, to: Host) -> bool:
        return any((sender in some and to in others) or (to in some and sender in others) for some, others in self._cuts)

    def set_loss(self, host: Host, *, sending: float, receiving: float, shared_with: Collection[Host] = ()) -> None:
        host.shares_uplink_with = shared_with
        host.send_loss = sending
        host.receive_loss = receiving
        self.changed()

    def loses(self, sender: Host, to: Host, *kind: str) -> bool:
        """Return whether a bad link loses the next packet between two hosts. Each `kind` has its own random numbers."""
        if not sender.send_loss and not to.receive_loss:
            return False
        share = loss_between(sender, to)
        return share > 0 and self._world.chance("loss", sender.name, to.name, *kind).random() < share

    def loses_exchange(self, sender: Host, to: Host) -> bool:
        """Return whether a bad link loses the next packet or its answer."""
        return self.loses(sender, to) or self.loses(to, sender)

    async def by_tcp(self, sender: Host, to: Host) -> None:
        """Return when a segment has got through. TCP doubles the wait after each loss."""
        wait_s = FIRST_RETRANSMISSION_S
        while not self.passes(sender, to) or self.loses_exchange(sender, to):
            await asyncio.sleep(wait_s)
            wait_s = min(2 * wait_s, LONGEST_WAIT_S)

    # Frames.

    def attach(self, host: Host, network: Network, receiver: Receiver) -> None:
        """Pass the frames that reach a host's interface to a function."""
        self._receivers[network][receiver] = host

    def detach(self, network: Network, receiver: Receiver) -> None:
        self._receivers[network].pop(receiver, None)

    def send(self, sender: Host, network: Network, frame: bytes) -> None:
        for drops in self.filters:
            if drops(sender, network, frame):
                return
        self._world.after(FRAME_S, self._deliver, sender, network, frame)

    def _deliver(self, sender: Host, network: Network, frame: bytes) -> None:
        is_multicast = frame[0] & 1
        for receiver, host in list(self._receivers[network].items()):
            is_addressed = is_multicast or frame[:6] == host.macs[network]
            if not is_addressed or host is sender:
                continue
            if self.passes(sender, host, network) and not self.loses(sender, host):
                receiver(frame)
