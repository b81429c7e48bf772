"""POST /ask: probes this node's network segment for who answers for an IP, and whether it accepts TCP connections.

`lbctl doctor` sends these requests to a node that does not announce the IP. The endpoint needs its own RBAC permission
(metallb_py/telemetry/server.py), and layer2/probe/policy.py limits what may be probed.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from itertools import islice
from typing import Any

from config.model import IPAddress
from metallb_py.kernel.packets.sockets import OpenSocket, PacketSocket
from metallb_py.kernel.packets.syn import Flow, Outcome
from metallb_py.kube import objects
from metallb_py.kube.objects import ObjectKey
from metallb_py.kube.store import Store
from metallb_py.telemetry.log_protocol import Logger
from speaker.decide.world import Speakers, World
from speaker.layer2.arp_budget import ArpBudget
from speaker.layer2.host.links import LinkWatch
from speaker.layer2.ownership import Ownership
from speaker.layer2.probe import policy
from speaker.layer2.probe.arp_probe import DIAGNOSTIC_SCHEDULE, ProbeResult, Reply
from speaker.layer2.probe.policy import DiagnosticProbe
from speaker.layer2.probe.prober import AddressProber
from speaker.layer2.probe.tcp import connect
from speaker.layer2.responder.ping_policy import TokenBucket


class ProbeApi:
    """The handler of POST /ask, which runs ARP, NDP and TCP probes for lbctl.

    Pass `handle` to the TelemetryServer. `world` and `speakers` return the current snapshots.
    """

    def __init__(
        self,
        services: Store[objects.Service],
        links: LinkWatch,
        ownership: Ownership,
        world: Callable[[], World],
        speakers: Callable[[], Speakers],
        log: Logger,
        budget: ArpBudget,
        open_socket: OpenSocket = PacketSocket,
    ) -> None:
        self._services = services
        self._links = links
        self._ownership = ownership
        self._world = world
        self._speakers = speakers
        self._log = log
        self._open_socket = open_socket
        self._rate_limit = TokenBucket(policy.BURST, policy.RATE_PER_S)
        self._waiting: dict[IPAddress, asyncio.Future[Sequence[Reply]]] = {}
        self._prober = AddressProber(
            DIAGNOSTIC_SCHEDULE,
            log,
            budget=budget,
            macs=lambda: {link.name: link.mac for link in links.links},
            ignored=lambda: {link.mac for link in links.links},
            on_result=self._on_result,
            open_socket=open_socket,
        )

    def close(self) -> None:
        """Stop probing."""
        self._prober.close()

    async def handle(self, body: bytes) -> tuple[HTTPStatus, object]:
        """Return the response to a request: one result per target, in order, or an error message."""
        targets = policy.parse_request(body)
        if isinstance(targets, str):
            return HTTPStatus.BAD_REQUEST, {"message": targets}
        if not self._rate_limit.take(asyncio.get_running_loop().time(), len(targets)):
            text = f"rate limit exceeded ({policy.RATE_PER_S} tests per second, bursts of {policy.BURST}): retry later"
            return HTTPStatus.TOO_MANY_REQUESTS, {"message": text}
        world = self._world()
        ports = self._ports()
        owned = self._ownership.owned()
        addresses = self._links.addresses
        verdicts = [policy.validate(target, ports, owned, world.links, addresses) for target in targets]
        requests = [verdict for verdict in verdicts if isinstance(verdict, DiagnosticProbe)]
        replies = await asyncio.gather(*map(self._probe, requests))
        connections = await self._connect(requests, replies)
        results = map(self._render, requests, replies, connections, strict=False)
        answers = []
        for target, verdict in zip(targets, verdicts, strict=True):
            result = {"refusal": verdict} if isinstance(verdict, str) else next(results)
            answers.append({"address": target.address, "port": target.port, **result})
        self._log.info("network_asked", questions=len(targets), refused=len(targets) - len(requests))
        return HTTPStatus.OK, {"node": world.me, "answers": answers}

    def _ports(self) -> Mapping[IPAddress, set[int]]:
        """Return the TCP ports of each Service IP that is in a pool."""
        world = self._world()
        ports_by_ip: dict[IPAddress, set[int]] = {}
        for key, service in world.services.items():
            if world.cluster.config.pool_of(service.addresses) is None:
                continue
            view = self._services.get(ObjectKey(key))
            ports = None if view is None else view.spec.ports
            tcp_ports = {port.port for port in ports or () if port.protocol == "TCP"}
            for address in service.addresses:
                ports_by_ip.setdefault(address, set()).update(tcp_ports)
        return ports_by_ip

    async def _probe(self, request: DiagnosticProbe) -> Sequence[Reply]:
        """Return the ARP or NDP replies for an IP. Concurrent requests for the same IP share one probe."""
        waiting = self._waiting.get(request.address)
        if waiting is None:
            waiting = asyncio.get_running_loop().create_future()
            self._waiting[request.address] = waiting
            self._prober.probe(request.address, (request.interface,), {request.interface: request.source})
        return await asyncio.shield(waiting)

    def _on_result(self, result: ProbeResult) -> None:
        waiting = self._waiting.pop(result.address)
        waiting.set_result(result.replies)

    async def _connect(
        self, requests: Sequence[DiagnosticProbe], replies_by_request: Sequence[Sequence[Reply]]
    ) -> Sequence[Mapping[str, Any] | None]:
        """Try TCP connections to the first host that replied for each IP; None where there is no reply or no port."""
        counts = policy.connections(requests)
        flows = {}
        for position, (request, replies) in enumerate(zip(requests, replies_by_request, strict=True)):
            if replies and request.port:
                flow = Flow(request.mac, replies[0].mac, request.source, request.address, 0, request.port)
                flows[position] = [(request.interface, flow)] * counts[position]
        results: dict[int, Mapping[str, Any]]
        try:
            responses = await connect([flow for repeats in flows.values() for flow in repeats], self._open_socket)
        except OSError as error:
            results = {position: {"error": str(error)} for position in flows}
        else:
            remaining = iter(responses)
            results = {position: _render_responses(list(islice(remaining, counts[position]))) for position in flows}
        return [results.get(position) for position in range(len(requests))]

    def _render(
        self, request: DiagnosticProbe, replies: Sequence[Reply], connection: Mapping[str, Any] | None
    ) -> Mapping[str, Any]:
        send_error = self._prober.send_error(request.address, request.interface)
        if send_error and not replies:
            return {"refusal": f"{request.interface} cannot be used: {send_error}"}
        speakers = self._speakers()
        repliers = [
            {"mac": reply.mac.hex(":"), "node": speakers.node_of.get(reply.mac), "after_s": round(reply.after_s, 4)}
            for reply in replies
        ]
        return {"interface": request.interface, "replies": repliers, "all_known": speakers.all_ours, "connection": connection}


def _render_responses(responses: Sequence[tuple[Outcome, float] | None]) -> Mapping[str, Any]:
    """Return the best outcome of a port's connections, and the number of each outcome."""
    answered = [response for response in responses if response is not None]
    counts = dict(Counter(outcome.value for outcome, _ in answered))
    counts["nothing"] = len(responses) - len(answered)
    if not answered:
        return {"said": "nothing", "counts": counts}
    outcome, after_s = min(answered)  # "accepted" sorts first.
    return {"said": outcome.value, "after_s": round(after_s, 4), "counts": counts}
