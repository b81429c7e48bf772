"""Finds out whether another node forwards Service traffic: what to send in each round, and what the replies prove.

An unanswered SYN alone is no proof, because the application may be down. The node is blamed only if the same Service answers
through another node. The Service that answered last is the "canary", and is tried first.

A probe is a SYN for a Service, sent to the node's MAC address. A control is the same SYN through a third node. A second opinion
is a probe that a third node sends. Without a third node, the suspect makes a cross-check: it probes its accuser instead.
Time is counted in rounds, so a speaker that is short of CPU only takes longer.

| state        | meaning                            | sends                      | next state                                  |
|--------------|------------------------------------|----------------------------|---------------------------------------------|
| UNTESTED     | no result yet, or no Service suits | a probe                    | SUSPECT after two misses                    |
| PASSING      | probes are answered                | a probe                    | SUSPECT after two misses                    |
| SUSPECT      | probes fail, and the cause is open | a burst, with controls (*) | FAILING if controls pass, else INCONCLUSIVE |
| INCONCLUSIVE | the controls prove nothing         | two probes, with controls  | SUSPECT when one passes, or none is left    |
| FAILING      | the node is NotForwarding          | these and the verdict (*)  | UNTESTED when the Service is gone           |
| DISPUTED     | a second opinion says it forwards  | a probe                    | SUSPECT when that is not repeated           |
| SILENT       | it answers no ARP or NDP request   | see reachability.py        | UNTESTED when it answers                    |

(*) In every round; otherwise in every other round, and right after a first miss. Only SUSPECT sends bursts, and it always ends.
From any state, one reply through the node leads to PASSING, and an unanswered ARP or NDP request to SILENT. A second opinion
that passes leads from SUSPECT and FAILING to DISPUTED.

A reply that another node returns is a detour. Either the probed node has no rules for the IP and routed the SYN on, or the data
plane uses direct server return (DSR). Detours count as replies only once a control has made one too.
"""

from __future__ import annotations

from collections import Counter, deque
from collections.abc import Iterator, Mapping
from enum import StrEnum
from ipaddress import ip_network
from itertools import chain, cycle, islice
from typing import Final

from config.model import IPAddress, NodeName, ServiceKey
from speaker.decide.health import Check, Fault
from speaker.decide.world import Service, TrafficPolicy, World
from speaker.health.forwarding_check.probes import LATE_ROUNDS, Effect, Notify, Replies, Resolve, Syn
from speaker.health.forwarding_check.reachability import SILENT_ROUNDS, Reachability
from speaker.health.forwarding_check.targets import ProbeGroup, has_gateway, serves
from speaker.health.reports.messages import ProbeFailed, ProbePassed, ProbeRequest

BURST: Final = (15, 3, 3, 3)
"""The SYNs of one round for the canary, and for each further Service."""
EVIDENCE: Final = 24
"""How many SYNs must pass through other nodes, and none through the suspect. By chance, that is rarer than 2 ** -24."""
EVIDENCE_OTHER_IPS: Final = 3
"""How many control replies for other IPs than the canary's extend a verdict from that one IP to the whole scope."""
FAILED_ROUNDS: Final = 5
FAILED_ROUNDS_UNPROVEN: Final = 15
"""The limit of failed rounds for a path that has not worked yet: kube-proxy may still be programming a new Service."""
BURSTS_MAX: Final = 20
BURSTS_IN_VAIN: Final = 3
"""SUSPECT ends after this many bursts in a row of which no control was answered."""
CROSS_CHECK_ROUNDS: Final = 3
OPINION_PROBES: Final = 3
"""For how many probes a second opinion is sought, and for how many it counts."""
SCAN: Final = 100
"""How many Services a round looks at to find suitable ones."""

_Target = tuple[Service, IPAddress]


class ForwardingCheckState(StrEnum):
    """What the probes show about a node's forwarding. The module's docstring has the transitions."""

    UNTESTED = "untested"
    PASSING = "passing"
    SUSPECT = "suspect"
    INCONCLUSIVE = "inconclusive"
    DISPUTED = "disputed"
    FAILING = "failing"
    SILENT = "silent"


class ForwardingCheck:
    """The state machine that tests whether one other node forwards traffic for the Service IPs of one network.

    In each round call settle(), and then probe() if it is due. A node without the guard's rules (ProbeGroup.unguarded) gets
    no SYN, and is only tested for answering ARP or NDP.
    """

    def __init__(self, node: NodeName) -> None:
        self._node = node
        self._reachability = Reachability(node)
        self.state = ForwardingCheckState.UNTESTED
        self.passes = False
        """Whether the node is known to forward. A suspicion does not change it."""
        self.is_observer = False
        """Whether this speaker judges the node. If not, it only helps another speaker."""
        self._canary: ServiceKey | None = None  # The Service that was answered last, through any node.
        self._proven_with: frozenset[NodeName] | None = None  # The nodes of the endpoints when a probe last passed.
        self._cursor = 0  # Where _targets() goes on in the list of Services.

        self._sent: deque[list[Syn]] = deque([[]], LATE_ROUNDS)  # The SYNs of each recent round, the current one last.
        self._has_control = False  # Whether a third node can serve as a control.
        self._misses = 0  # The rounds in a row in which no probe was answered.
        self._bursts = 0
        self._in_vain = 0  # The bursts in a row of which no control was answered.
        self._evidence = Counter[tuple[ServiceKey, IPAddress]]()  # The controls that were answered while probes failed.
        self._several_ips = False  # Whether the failure is shown for more than one IP.

        self._group: ProbeGroup | None = None
        # The faulty nodes when detours last showed DSR. That holds only until they change: two broken nodes look like DSR too.
        self._dsr_with_faulty: frozenset[NodeName] | None = None
        self._ambiguous: set[ServiceKey] = set()  # The Services whose detours may be DSR, so that their controls prove nothing.

        self._vouched_probes = 0  # For how many more probes a passing second opinion counts.
        self._requests: dict[NodeName, tuple[ProbeRequest, int]] = {}  # Each asker's request, and the probes left for it.
        self._cross_check_rounds = 0  # How many more rounds this speaker probes for a cross-check.
        self._reported_rounds = 0  # The failed rounds in the last report that was cross-checked.
        self._answers: list[int] = []  # How many probes were answered in each round of a cross-check.

    @property
    def is_helping(self) -> bool:
        """Whether another speaker has requested these probes, and waits for their results."""
        return bool(self._requests or self._cross_check_rounds)

    @property
    def is_urgent(self) -> bool:
        """Whether the node must be probed in every round, instead of every other."""
        if self.is_helping or self.state in {ForwardingCheckState.SUSPECT, ForwardingCheckState.FAILING}:
            return True
        if self.state is ForwardingCheckState.SILENT:
            return self._reachability.has_witness and not self._vouched_probes
        return self.state in {ForwardingCheckState.UNTESTED, ForwardingCheckState.PASSING} and self._misses > 0

    def _enter(self, state: ForwardingCheckState) -> None:
        if state is not ForwardingCheckState.SUSPECT:
            self.passes = state in {ForwardingCheckState.PASSING, ForwardingCheckState.DISPUTED}
        if state is not ForwardingCheckState.FAILING:
            self._evidence.clear()
            self._several_ips = False
        if state is not ForwardingCheckState.SILENT:
            self._vouched_probes = OPINION_PROBES if state is ForwardingCheckState.DISPUTED else 0
        self.state = state
        self._bursts = 0
        self._in_vain = 0
        self._misses = 2 if state is ForwardingCheckState.SUSPECT else 0  # Two misses lead to SUSPECT.

    # Replies

    def settle(
        self, group: ProbeGroup, world: World, replies: Replies, node_of: Mapping[bytes, NodeName], *, is_lossy: bool = False
    ) -> list[Notify]:
        """Update the node's state from the replies to the last round of probes, and return the messages for other speakers.

        `node_of` has the node of each known MAC address. `is_lossy` says that packets to other nodes get lost.
        """
        probed = self._sent[-1]
        previous_state = self.state
        passed, controls = self._attribute(group, world, replies, node_of)
        self._sent.append([])
        self._reachability.settle(group, replies, forwards=bool(passed), is_lossy=is_lossy)
        canary_replies = [syn for syn in passed if syn.service == self._canary]
        if canary_replies and self._cross_check_rounds:
            self._answers = [*self._answers[-EVIDENCE:], len(canary_replies)]
        else:
            self._answers = []
        if passed:
            answered = canary_replies or passed  # The canary stays for as long as it is answered.
            self._canary = answered[0].service
            self._proven_with = frozenset(world.services[self._canary].ready_nodes)
            self._ambiguous.clear()
            self._enter(ForwardingCheckState.PASSING)
        elif self._reachability.silent != (self.state is ForwardingCheckState.SILENT):
            self._enter(ForwardingCheckState.SILENT if self._reachability.silent else ForwardingCheckState.UNTESTED)
        elif self.state is not ForwardingCheckState.SILENT and (probed or controls):
            self._missed(group, world, probed, controls)
        messages = list(self._good_news(group, forwards=bool(passed)))
        was_missing_control = previous_state is ForwardingCheckState.INCONCLUSIVE and not self._has_control
        if passed and was_missing_control:  # The other node can now judge this one.
            request = ProbeRequest(Fault(Check.NOT_FORWARDING, group.scope), world.me)
            messages.append(Notify(self._node, request))
        verdict = self._verdict(group, world, probed) if self.is_observer else None
        if verdict is not None:
            messages.append(Notify(self._node, verdict))
        return messages

    def skip_round(self) -> None:
        """End a round without looking at its replies, so that what it has sent does not count as unanswered later."""
        self._sent.append([])
        self._reachability.skip_round()

    def _attribute(
        self, group: ProbeGroup, world: World, replies: Replies, node_of: Mapping[bytes, NodeName]
    ) -> tuple[list[Syn], list[Syn]]:
        """Return the answered SYNs: those sent through the probed node, and those sent through third nodes for comparison.

        A reply from another node than the SYN went to counts only if the data plane uses direct server return.
        """
        if group is not self._group:  # IPs may have moved, and with them the detours.
            self._group = group
            self._ambiguous = set()
        direct = []
        detours = []
        for syn in chain.from_iterable(self._sent):
            service = world.services.get(syn.service)
            if service is None or syn not in replies.answered:
                continue
            mac = replies.answered[syn]
            from_unknown_host = mac != syn.mac and mac not in node_of
            if from_unknown_host and has_gateway(syn.address, world):
                continue  # The node has routed the SYN on to the IP's owner.
            # An unknown host is a router on the return path.
            replier = syn.via if mac == syn.mac else node_of.get(mac, syn.via)
            may_be_dsr = service.policy is TrafficPolicy.CLUSTER and replier in service.ready_nodes
            if replier == syn.via:
                direct.append(syn)
            elif may_be_dsr:
                detours.append(syn)
                if syn.via == self._node and self._node not in service.ready_nodes:
                    self._ambiguous.add(syn.service)

        probe_made_detour = any(syn.via == self._node for syn in detours)
        control_made_detour = any(syn.via != self._node for syn in detours)
        if probe_made_detour and control_made_detour:
            self._dsr_with_faulty = group.faulty
        uses_dsr = self._dsr_with_faulty == group.faulty
        answered = direct + detours if uses_dsr else direct
        probes = [syn for syn in answered if syn.via == self._node]
        controls = [syn for syn in answered if syn.via != self._node]
        telling_controls = [syn for syn in controls if syn.service not in self._ambiguous]
        return probes, telling_controls

    def _missed(self, group: ProbeGroup, world: World, probed: list[Syn], controls: list[Syn]) -> None:
        """Record a round in which no probe was answered. The answered `controls` are evidence against the node."""
        self._misses += 1
        self._evidence.update((syn.service, syn.address) for syn in controls)
        ambiguous = [(service, address) for service, address in self._evidence if service in self._ambiguous]
        for target in ambiguous:
            del self._evidence[target]
        if self._evidence:
            best_target, _ = self._evidence.most_common(1)[0]
            self._canary, canary_address = best_target
            for_other_ips = sum(count for (_, address), count in self._evidence.items() if address != canary_address)
            self._several_ips |= for_other_ips >= EVIDENCE_OTHER_IPS
        elif not self._has_control:
            probed_ips = {syn.address for syn in probed}
            self._several_ips |= len(probed_ips) > 1
        match self.state:
            case ForwardingCheckState.UNTESTED | ForwardingCheckState.PASSING if self._misses > 1:
                self._suspect(group)
            case ForwardingCheckState.INCONCLUSIVE if controls:
                self._suspect(group)
            case ForwardingCheckState.DISPUTED if not self._vouched_probes:
                self._suspect(group)
            case ForwardingCheckState.SUSPECT:
                self._judge(group, world, confirmed=bool(controls))

    def _should_work(self, group: ProbeGroup) -> bool:
        """Return whether the path is known to be meant to work: a probe has passed, or the node has a fault already."""
        return self._proven_with is not None or self._node in group.faulty

    def _suspect(self, group: ProbeGroup) -> None:
        """Start the bursts that decide a suspicion, unless it is not for this speaker to decide."""
        is_routed_group = bool(group.except_in)
        by_design = is_routed_group and not self._should_work(group)  # Routed traffic may be meant for another interface.
        may_judge = self.is_observer and not by_design
        self._enter(ForwardingCheckState.SUSPECT if may_judge else ForwardingCheckState.INCONCLUSIVE)

    def _judge(self, group: ProbeGroup, world: World, *, confirmed: bool) -> None:
        """Weigh a burst in which no probe was answered. It is `confirmed` if a control was."""
        self._bursts += 1
        if confirmed:
            self._in_vain = 0
            rounds = FAILED_ROUNDS if self._should_work(group) else FAILED_ROUNDS_UNPROVEN
            if self._misses >= rounds and self._evidence.total() >= EVIDENCE:
                self._enter(ForwardingCheckState.FAILING)
        elif not self._needs_cross_check(group, world):  # The application is down, or does not admit this node.
            self._in_vain += 1
            self._misses = 1  # The count starts again with this round.
            self._evidence.clear()
        elif (self._node, Check.NOT_FORWARDING) in group.accused:  # The node's cross-check has confirmed it.
            self._enter(ForwardingCheckState.FAILING)
        if self._in_vain >= BURSTS_IN_VAIN or self._bursts >= BURSTS_MAX:
            self._enter(ForwardingCheckState.INCONCLUSIVE)

    def _canary_service(self, world: World) -> Service | None:
        return None if self._canary is None else world.services.get(self._canary)

    def _needs_cross_check(self, group: ProbeGroup, world: World) -> bool:
        """Return whether a failure needs a probe in the opposite direction, because no third node can confirm it."""
        if self._has_control or not self._should_work(group):
            return False
        canary = self._canary_service(world)
        if canary is None or canary.key in self._ambiguous:
            return False
        # With DSR or eBPF, the reply of a Pod on this node never reaches the wire.
        has_pods_elsewhere = canary.ready_nodes.keys() != {world.me}
        local_pods_have_replied = self._proven_with == frozenset({world.me})
        return has_pods_elsewhere or local_pods_have_replied

    # Messages

    def _verdict(self, group: ProbeGroup, world: World, probed: list[Syn]) -> ProbeFailed | None:
        if self.state is ForwardingCheckState.SILENT:
            left = self._reachability.rounds_left
            if group.except_in or self._vouched_probes or left >= SILENT_ROUNDS:
                return None
            return ProbeFailed(Fault(Check.UNREACHABLE, group.scope), confirmed=left <= 0)
        failing = self.state is ForwardingCheckState.FAILING
        awaits_cross_check = self.state is ForwardingCheckState.SUSPECT and self._needs_cross_check(group, world)
        if not (failing or awaits_cross_check):
            return None
        canary_addresses = [syn.address for syn in probed if syn.service == self._canary]
        if not canary_addresses:
            return None
        narrowed = self._narrowed_fault(canary_addresses[0], group, world)
        fault = Fault(Check.NOT_FORWARDING, group.scope)
        return ProbeFailed(fault, self._canary, failing, self._misses, narrowed=narrowed)

    def _narrowed_fault(self, address: IPAddress, group: ProbeGroup, world: World) -> Fault | None:
        """Return a NotForwarding fault for this IP alone, if its network has other Service IPs that are not shown to fail."""
        if self._several_ips:
            return None
        scope_addresses = (group.address_of(service) for service in world.services.values())
        has_other_ips = any(scope_address not in {None, address} for scope_address in scope_addresses)
        return Fault(Check.NOT_FORWARDING, str(ip_network(address))) if has_other_ips else None

    def _good_news(self, group: ProbeGroup, *, forwards: bool) -> Iterator[Notify]:
        """Yield ProbePassed messages for the faults that this round disproves.

        They go to the probed node if it waits for them, and to the speakers that asked for a second opinion.
        """
        if self._reachability.answered:
            yield from self._disprove(Check.UNREACHABLE, group)
        if forwards:
            yield from self._disprove(Check.NOT_FORWARDING, group)
        self._requests = {node: (request, left) for node, (request, left) in self._requests.items() if left}

    def _disprove(self, check: Check, group: ProbeGroup) -> Iterator[Notify]:
        recipients = [node for node, (request, _) in self._requests.items() if request.fault.check is check]
        is_awaited = check is Check.NOT_FORWARDING and self._node in group.starting
        is_accused = (self._node, check) in group.accused
        if is_awaited or is_accused:
            recipients.insert(0, self._node)
        for node in recipients:
            self._requests.pop(node, None)
            yield Notify(node, ProbePassed(Fault(check, group.scope), self._node))

    def requested(self, sender: NodeName, request: ProbeRequest, group: ProbeGroup) -> None:
        """Handle a ProbeRequest: probe the node for the sender, or retry an inconclusive test if the node itself asks."""
        if sender != self._node:
            self._requests[sender] = request, OPINION_PROBES
            self._canary = self._canary or request.service
        elif self.state is ForwardingCheckState.INCONCLUSIVE:
            self._suspect(group)

    def vouched(self, check: Check) -> None:
        """Record that a third node's probe passes, so that only the path between this speaker and the node is broken."""
        if self.state is ForwardingCheckState.SILENT:
            self._vouched_probes = OPINION_PROBES
        elif check is Check.NOT_FORWARDING and self.state in {
            ForwardingCheckState.SUSPECT,
            ForwardingCheckState.FAILING,
            ForwardingCheckState.DISPUTED,
        }:
            self._enter(ForwardingCheckState.DISPUTED)

    def cross_check(self, report: ProbeFailed) -> bool:
        """Check a node's failure report by probing the same Service through that node; return whether it is confirmed."""
        is_new_suspicion = self._canary != report.service or report.failed_rounds <= self._reported_rounds
        if is_new_suspicion:
            self._canary = report.service
            self._answers = []
        self._reported_rounds = report.failed_rounds
        self._cross_check_rounds = 2 * CROSS_CHECK_ROUNDS
        fails_there = report.failed_rounds >= FAILED_ROUNDS
        passes_here = len(self._answers) >= CROSS_CHECK_ROUNDS and sum(self._answers) >= EVIDENCE
        return fails_there and passes_here

    # Probes

    def probe(self, group: ProbeGroup, world: World, macs: Mapping[IPAddress, bytes]) -> list[Effect]:
        """Return this round's SYNs and ARP or NDP requests, and any requests that other speakers probe the node too."""
        bursting = self.state is ForwardingCheckState.SUSPECT or self._cross_check_rounds > 0
        self._cross_check_rounds = max(0, self._cross_check_rounds - 1)
        self._vouched_probes = max(0, self._vouched_probes - 1)
        self._requests = {node: (request, left - 1) for node, (request, left) in self._requests.items()}
        mac = macs.get(group.peers[self._node])
        if self.state is ForwardingCheckState.SILENT or mac is None:
            return [*self._reachability.probe(group, mac), *self._ask_opinions(group)]
        compared = bursting or self.state in {ForwardingCheckState.INCONCLUSIVE, ForwardingCheckState.FAILING}
        counts = _syn_counts(bursting=bursting, compared=compared)
        targets = list(islice(self._targets(group, world), len(counts)))
        if not targets or self._node in group.unguarded:
            awaits_guard = bool(targets) and self.state is ForwardingCheckState.FAILING  # A new speaker must learn the verdict.
            if not awaits_guard:
                self._enter(ForwardingCheckState.UNTESTED)
            return [*self._reachability.probe(group, mac)]
        needed_ips = {group.peers[control] for control in group.controls(self._node)}
        if compared or self._misses:  # The last control may have left, so that only a cross-check can decide.
            first_service, _ = targets[0]
            awaited_control = self._has_control and self.state is ForwardingCheckState.INCONCLUSIVE
            self._has_control = bool(group.controls(self._node, first_service))
            if awaited_control and self._needs_cross_check(group, world):
                self._suspect(group)
        for (service, address), count in zip(targets, counts, strict=False):
            controls = group.controls(self._node, service) if compared else []
            needed_ips.update(group.peers[control] for control in controls)
            resolved_controls = [control for control in controls if group.peers[control] in macs]
            for via in self._in_turns(resolved_controls, count):
                via_mac = macs[group.peers[via]]
                self._sent[-1].append(Syn(group, via, via_mac, service.key, address, service.probe_port))
        # After a burst in vain, a control's known MAC address may be outdated.
        to_resolve = [ip for ip in needed_ips if ip not in macs or self._in_vain]
        resolves = [Resolve(group, ip) for ip in to_resolve]
        if self.state is not ForwardingCheckState.PASSING or self._misses:
            resolves += self._reachability.probe(group, mac)
        return [*resolves, *self._sent[-1], *self._ask_opinions(group)]

    def _in_turns(self, controls: list[NodeName], count: int) -> list[NodeName]:
        """Return the nodes to send a round's SYNs through: the probed node `count` times, alternating with comparison nodes.

        A full queue then drops both kinds alike.
        """
        if not controls:
            return [self._node] * count
        order = []
        for control in islice(cycle(controls), count):
            order += [control, self._node]
        return order

    def _ask_opinions(self, group: ProbeGroup) -> list[Notify]:
        undoubted = self.state in {ForwardingCheckState.UNTESTED, ForwardingCheckState.PASSING} and not self._misses
        if not self.is_observer or undoubted or self.state is ForwardingCheckState.INCONCLUSIVE:
            return []
        check = Check.UNREACHABLE if self.state is ForwardingCheckState.SILENT else Check.NOT_FORWARDING
        request = ProbeRequest(Fault(check, group.scope), self._node, self._canary)
        return [Notify(control, request) for control in group.controls(self._node)]

    def _targets(self, group: ProbeGroup, world: World) -> Iterator[_Target]:
        """Yield the Services to probe, each with its IP: first the one that answered last, then the others in turn.

        If that canary can no longer be probed, forget it, and what its probes have shown.
        """
        canary = self._canary_service(world)
        canary_address = None if canary is None else self._probed_address(canary, group)
        if canary is not None and canary_address is not None:
            yield canary, canary_address
        elif self._canary is not None:
            self._canary = None
            self._proven_with = None
            self._enter(
                ForwardingCheckState.PASSING if self.state is ForwardingCheckState.PASSING else ForwardingCheckState.UNTESTED
            )
        services = tuple(world.services.values())
        for _ in range(min(SCAN, len(services))):
            self._cursor += 1
            service = services[self._cursor % len(services)]
            address = self._probed_address(service, group)
            if service is not canary and address is not None:
                yield service, address

    def _probed_address(self, service: Service, group: ProbeGroup) -> IPAddress | None:
        """Return the IP at which to probe a Service through the node; None if it has none here, or no reply can be expected."""
        return group.address_of(service) if serves(self._node, service) else None


def _syn_counts(*, bursting: bool, compared: bool) -> tuple[int, ...]:
    """Return how many SYNs a round sends for each Service, starting with the Service that answered last."""
    if bursting:
        return BURST
    return (1, 1) if compared else (1,)
