"""The table with which a node's kernel answers ARP and NDP between two speakers.

It reads which IPs each chain names, and replies as a speaker would. tests/networks/test_kernel_answers.py runs the real rules.
"""

from __future__ import annotations

import re
from collections.abc import Awaitable, Callable
from functools import partial
from ipaddress import ip_address

from metallb_py.kernel.netfilter.ruleset import Ruleset
from metallb_py.kernel.packets import arp, ndp
from speaker.restart import answer_rules
from tests.support.simulated_cluster.node import Node
from tests.support.simulated_cluster.plan import Network
from tests.support.simulated_cluster.sockets import ARP, IPV6
from tests.support.simulated_cluster.switch import Switch
from tests.support.simulated_cluster.world import World


class KernelAnswers:
    """A loaded table. It is in effect for as long as it is its node's `kernel_answers`."""

    def __init__(self, world: World, switch: Switch, node: Node, rules: Ruleset) -> None:
        self._world = world
        self._switch = switch
        self._node = node
        self._unclaimed = set(rules.elements[answer_rules.UNCLAIMED])
        self.chains = tuple(rules.chains)
        self._ends_at = world.now + answer_rules.KIND.lease_s
        self._keys: dict[Network, set[int]] = {}
        for chain, hook in rules.hooks.items():
            network = next(network for network in node.networks if f'"{network.interface}"' in hook)
            literals = re.findall(r"seed 1 \{([\d,\s]+)\}", " ".join(rules.chains[chain]))
            self._keys[network] = {int(key) for text in literals for key in text.split(",")}
            switch.attach(node, network, partial(self._receive, network))

    def answers(self, packed_ip: bytes, network: Network) -> bool:
        key = answer_rules.key(ip_address(packed_ip))
        is_in_effect = self._node.kernel_answers is self and self._world.now < self._ends_at
        return is_in_effect and key in self._unclaimed and key in self._keys.get(network, ())

    def _receive(self, network: Network, frame: bytes) -> None:
        if self._node.kernel_answers is not self or frame[12:14] not in {ARP, IPV6}:
            return
        mac = self._node.macs[network]
        message = arp.read(frame) if frame[12:14] == ARP else ndp.read(frame)
        match message:
            case arp.ArpRequest(sender_ip=claimed) | arp.ArpReply(sender_ip=claimed) | ndp.Advertisement(target=claimed):
                self._unclaimed.discard(answer_rules.key(ip_address(claimed)))
        match message:
            case arp.ArpRequest() if self.answers(message.target, network):
                self._switch.send(self._node, network, arp.reply_to(message, mac))
            case ndp.Solicitation(is_probe=False) if self.answers(message.target, network):
                link_local = ip_address(f"fe80::{network.number}:{self._node.number}")
                self._switch.send(self._node, network, ndp.reply_to(message, mac, link_local.packed))


class AnswerTable:
    """The part of an NftTable that speaker/restart/ uses."""

    def __init__(self, world: World, switch: Switch, node: Node, run_nft: Callable[[], Awaitable[None]]) -> None:
        self._world = world
        self._switch = switch
        self._node = node
        self._run_nft = run_nft

    async def listing(self) -> str:
        if self._node.quirks.nft_fails:
            raise OSError("cannot run nft")
        await self._run_nft()
        table = self._node.kernel_answers
        return f"table {answer_rules.KIND} {{ {' '.join(table.chains)} }}" if table else ""

    async def load(self, rules: Ruleset) -> None:
        node = self._node
        if node.quirks.nft_fails:
            raise OSError("cannot run nft")
        if not rules.chains and node.kernel_answers is None:
            return
        await self._run_nft()
        node.kernel_answers = KernelAnswers(self._world, self._switch, node, rules) if rules.chains else None
        self._world.note(f"{node} nft", f"{'loads' if rules.chains else 'deletes'} the table that answers ARP and NDP")
