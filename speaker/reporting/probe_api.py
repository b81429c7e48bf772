"""POST /ask: probes this node's network segment for who answers for an IP, and whether it accepts TCP connections.

`lbctl doctor` sends these requests to a node that does not announce the IP. The endpoint needs its own RBAC permission
(telemetry/server.py), and layer2/probe/policy.py limits what may be probed.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from http import HTTPStatus
from typing import Any

from config.model import IPAddress
from kube import objects
from kube.objects import ObjectKey
from kube.store import Store
from metallb_kernel.packets.sockets import OpenSocket, PacketSocket
from metallb_kernel.packets.syn import Flow
from speaker.decide.world import Speakers, World
from speaker.layer2.host.links import LinkWatch
from speaker.layer2.ownership import Ownership
from speaker.layer2.probe import policy
from speaker.layer2.probe.arp_probe import DIAGNOSTIC_SCHEDULE, ProbeResult, Reply
from speaker.layer2.probe.policy import ProbeRequest
from speaker.layer2.probe.prober import Prober
from speaker.layer2.probe.tcp import connect
from speaker.layer2.responder.ping_policy import TokenBucket
from telemetry.log_protocol import Logger


class ProbeApi:
    """Pass `handle` to the TelemetryServer. `world` and `speakers` return the current snapshots."""

    def __init__(
        self,
        services: Store[objects.Service],
        links: LinkWatch,
        ownership: Ownership,
        world: Callable[[], World],
        speakers: Callable[[], Speakers],
        log: Logger,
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
        self._prober = Prober(
            DIAGNOSTIC_SCHEDULE,
            log,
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
            text = f"rate limit exceeded ({policy.RATE_PER_S} probes per second, bursts of {policy.BURST}): retry later"
            return HTTPStatus.TOO_MANY_REQUESTS, {"message": text}
        world, ports = self._world(), self._ports()
        owned, addresses = self._ownership.owned(), self._links.addresses
        validated = [policy.validate(one, ports, owned, world.links, addresses) for one in targets]
        requests = [one for one in validated if isinstance(one, ProbeRequest)]
        found = await asyncio.gather(*(self._probe(one) for one in requests))
        connections = await self._connect(requests, found)
        results = iter([self._render(*one) for one in zip(requests, found, connections, strict=True)])
        answers = [
            {"address": target.address, "port": target.port, **({"refusal": one} if isinstance(one, str) else next(results))}
            for target, one in zip(targets, validated, strict=True)
        ]
        self._log.info("network_asked", questions=len(targets), refused=len(targets) - len(requests))
        return HTTPStatus.OK, {"node": world.me, "answers": answers}

    def _ports(self) -> Mapping[IPAddress, set[int]]:
        """Return the TCP ports of each Service IP that is in a pool."""
        world = self._world()
        found: dict[IPAddress, set[int]] = {}
        for key, service in world.services.items():
            view = self._services.get(ObjectKey(key))
            ports = {one.port for one in (view.spec.ports if view is not None else None) or () if one.protocol == "TCP"}
            if world.cluster.config.pool_of(service.addresses) is not None:
                for address in service.addresses:
                    found.setdefault(address, set()).update(ports)
        return found

    async def _probe(self, request: ProbeRequest) -> Sequence[Reply]:
        """Return the ARP or NDP replies for an IP. Concurrent requests for the same IP share one probe."""
        waiting = self._waiting.get(request.address)
        if waiting is None:
            waiting = self._waiting[request.address] = asyncio.get_running_loop().create_future()
            self._prober.probe(request.address, (request.interface,))
        return await asyncio.shield(waiting)

    def _on_result(self, result: ProbeResult) -> None:
        self._waiting.pop(result.address).set_result(result.replies)

    async def _connect(
        self, requests: Sequence[ProbeRequest], found: Sequence[Sequence[Reply]]
    ) -> Sequence[Mapping[str, Any] | None]:
        """Try a TCP connection to the first host that replied for each IP; None where there is no reply or no port."""
        flows = [
            (one.interface, Flow(one.mac, replies[0].mac, one.source, one.address, 0, one.port))
            if replies and one.port
            else None
            for one, replies in zip(requests, found, strict=True)
        ]
        try:
            responses = iter(await connect([flow for flow in flows if flow is not None], self._open_socket))
        except OSError as error:
            return [None if flow is None else {"error": str(error)} for flow in flows]
        rendered = ({"said": one[0].value, "after_s": round(one[1], 4)} if one else {"said": "nothing"} for one in responses)
        return [None if flow is None else next(rendered) for flow in flows]

    def _render(
        self, request: ProbeRequest, replies: Sequence[Reply], connection: Mapping[str, Any] | None
    ) -> Mapping[str, Any]:
        if not replies and (why := self._prober.send_error(request.address, request.interface)):
            return {"refusal": f"{request.interface} cannot be used: {why}"}
        speakers = self._speakers()
        repliers = [
            {"mac": one.mac.hex(":"), "node": speakers.node_of.get(one.mac), "after_s": round(one.after_s, 4)}
            for one in replies
        ]
        return {"interface": request.interface, "replies": repliers, "all_known": speakers.all_ours, "connection": connection}
