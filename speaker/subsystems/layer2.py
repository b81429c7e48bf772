"""Layer 2 mode: the ARP and NDP responder, IP conflict detection, network probes and the checks of the host's settings."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from config.model import Config, InterfaceName, IPAddress, ObjectRef
from metallb_kernel.packets.sockets import PacketSocket
from speaker.admission.conflict_detection import ConflictDetector
from speaker.admission.proxy_gate import ProxyGate
from speaker.admission.runner import Admission
from speaker.admission.split_brain import SplitBrainGuard
from speaker.decide.health import NodeHealth
from speaker.inputs.stores import internal_ips
from speaker.layer2.host import bound_ips, networks, strict_arp
from speaker.layer2.ownership import Ownership
from speaker.layer2.probe.prober import Prober
from speaker.layer2.responder.ping import PingResponder
from speaker.layer2.responder.request_sampler import RequestSampler
from speaker.reporting import node_events
from speaker.reporting.probe_api import ProbeApi
from speaker.return_path.runner import ReturnPaths
from speaker.steering.direct_return import DirectReturn
from speaker.steering.runner import Steering
from speaker.subsystems.api import ApiSubsystem
from speaker.subsystems.context import Context, Tasks
from speaker.subsystems.membership import MembershipSubsystem


class Layer2Subsystem:
    """The reconcile loop drives `admission`, `ownership` and `direct_return`; the telemetry server calls `probe_api`."""

    def __init__(self, context: Context, api: ApiSubsystem, membership: MembershipSubsystem, steering: Steering | None) -> None:
        self._context = context
        self._api = api
        source, links, log = membership.source, context.links, context.log
        self.request_sampler = RequestSampler(self._config)
        make_prober = partial(
            Prober,
            log=log,
            macs=lambda: {link.name: link.mac for link in links.links},
            ignored=lambda: source.speakers.joined_macs() | {link.mac for link in links.links},
            open_socket=PacketSocket,
        )
        self._conflicts = ConflictDetector(
            context.me,
            make_prober,
            self._recheck,
            log,
            annotate=api.state.annotate,
            can_annotate=lambda: api.state.is_published,
            conditions=api.stores.conditions,
        )
        self.proxy_gate = ProxyGate(context.me, self._own_ips, membership.health.has_proxy, self._recheck)
        self._split_brain = SplitBrainGuard(make_prober, self._recheck)
        self.admission = Admission(context.plan, context.dirty, self._split_brain, self._conflicts, self.proxy_gate)
        if steering is not None:
            self.admission.wait_for_rules_until = steering.held_until
            self.admission.is_steering_starting = steering.is_starting
        self.ownership = Ownership(
            context.plan,
            source,
            membership.sticky_table,
            context.metrics,
            log,
            context.dirty,
            PacketSocket,
            repeat_s=context.settings.gratuitous_interval_s,
            moves=steering,
            is_delayed=self.admission.is_delayed,
            memberlist=membership.memberlist,
        )
        self.direct_return = DirectReturn(
            context.plan, self.proxy_gate.ask, api.l2_status.warn, context.metrics.steering.shares
        )
        self.return_paths = ReturnPaths(
            lambda: api.observer.world,
            context.settings.return_path,
            self._return_path_failed,
            self._ips_on,
            membership.health.follow_gateways,
        )
        if membership.memberlist is not None:
            membership.memberlist.prerequisites.append(self.return_paths.settled)
        self.probe_api = ProbeApi(
            api.stores.services, links, self.ownership, lambda: api.observer.world, lambda: source.speakers, log
        )

    def _recheck(self, address: IPAddress) -> None:
        self.admission.recheck(address)

    def _return_path_failed(self, advertisement: str, text: str) -> None:
        self._context.log.warning("return_path_unavailable", advertisement=advertisement, detail=text)
        ref = ObjectRef("L2Advertisement", self._context.namespace, advertisement)
        if (raw := self._api.stores.configuration_object(ref)) is not None:
            self._api.l2_status.about(ref, raw, "ReturnPathUnavailable", text)

    def _ips_on(self, interface: InterfaceName) -> Iterator[IPAddress]:
        yield from (own.ip for own in self._context.links.addresses.get(interface, ()))
        yield from self.ownership.announced_on(interface)

    def _own_ips(self) -> list[IPAddress]:
        """Return the Node's InternalIPs, and then its address in each of its subnets."""
        health = self._api.observer.world.cluster.health.get(self._context.me, NodeHealth())
        return [*internal_ips(self._api.stores.nodes, self._context.me), *(one.ip for one in health.addresses)]

    def _config(self) -> Config:
        return self._api.observer.world.cluster.config

    def find_bound_ips(self) -> list[bound_ips.BoundIP]:
        """Return the layer 2 IPs that the kernel of this node replies for, because an interface has them."""
        context, world = self._context, self._api.observer.world
        return bound_ips.find(context.links.addresses, world, context.plan, any_interface=strict_arp.kernel_replies())

    def tasks(self) -> Tasks:
        """Return the tasks. The responder needs none: it runs in socket and timer callbacks."""
        context, api = self._context, self._api
        return {
            "networks": partial(networks.run, context.links, api.state, context.settings.excluded),
            "kube-proxy-gate": self.proxy_gate.run,
            "overheard": self.request_sampler.run,
            "pings": PingResponder(self.ownership.owned, self._config, context.log).run,
            "bound-ips": partial(bound_ips.run, context.log, api.l2_status.warn, context.me, self.find_bound_ips),
            "strict-arp": partial(
                strict_arp.run,
                context.log,
                partial(node_events.warn, api.recorder, context.me),
                lambda: strict_arp.find_bound_ip(context.links.addresses, api.observer.world.sharers),
            ),
        }

    def close(self) -> None:
        """Stop answering ARP and NDP, and probing."""
        self._conflicts.close()
        self._split_brain.close()
        self.ownership.close()
