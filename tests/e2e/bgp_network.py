"""The lab with two routers and a fixed set of Services, for test_metallb_bgp.py.

r1 is FRR in the speakers' AS (iBGP), r2 is BIRD and accepts any other AS. Both are ready for every node over IPv4 and IPv6,
with a password, BFD and graceful restart, so tests change only BGPPeers and BGPAdvertisements, and share sessions where they
can.
"""

from __future__ import annotations

import base64
import json
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from typing import Any, Final

from prometheus_client.parser import text_string_to_metric_families

from lab.cluster.handle import SYSTEM
from lab.harness.stage import BACKENDS, NAMESPACE, Stage
from lab.routers import fabric
from lab.routers.model import EXTERNAL, Bfd, Kind, Neighbor, Router
from lab.supervision import control
from lab.waiting import WaitTimeoutError, until
from metallb_py.kube.resources import SECRETS, SERVICES, resource_of
from tests.e2e.installed import Installed, opened
from tests.support.labs import Lab

Spec = Mapping[str, Any]
NODES: Final = ("n1", "n2", "n3")
ASNS: Final = {"r1": fabric.SPEAKER_AS, "r2": fabric.ROUTER_AS}
PASSWORD, SECRET = "correct-horse", "bgp-password"
POOLS: Final = {"first": ("203.0.113.0/25", "2001:db8:113::/121"), "second": ("203.0.113.128/25", "2001:db8:113::80/121")}
APPS: Final = {"web": (8, "web"), "api": (16, "api"), "db": (24, "db"), "other": (136, "web")}
"""Each has an IPv4, an IPv6 and a dual-stack Service: their first host number, and their label `app`. `other` is in pool
second.
"""
EVERY_APP: Final = " ".join(APPS)
FOREIGN: Final = {"ipv4": "198.51.100.0/24", "ipv6": "2001:db8:99::/64"}
"""What r1 advertises to the nodes."""
UNNUMBERED: Final = ("n1", "n2")
"""The nodes whose interface `uplink` has a cable without addresses to r1."""


def ips(host: int) -> tuple[str, str]:
    return f"203.0.113.{host}", f"2001:db8:113::{host:x}"


def ips_of(apps: str) -> list[str]:
    return [ip for app in apps.split() for host in (APPS[app][0], APPS[app][0] + 1) for ip in ips(host)]


def host_route(ip: str) -> str:
    return f"{ip}/{128 if ':' in ip else 32}"


def on(nodes: str) -> list[Spec]:
    """Node selectors for exactly these nodes."""
    return [{"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "In", "values": nodes.split() or ["none"]}]}]


@dataclass(frozen=True, slots=True)
class Routes:
    """Routes that routers should have: the host routes of `apps`, and `prefixes`.

    `via` are the IP versions of the sessions that carry them; by default each route's own.
    """

    apps: str = EVERY_APP
    nodes: str = " ".join(NODES)
    routers: str = " ".join(ASNS)
    communities: str = ""
    local_pref: int = 100
    prefixes: tuple[str, ...] = ()
    via: tuple[int, ...] = ()

    def paths(self) -> Iterator[tuple[object, ...]]:
        """Each path as Network.paths() shows it. Only iBGP carries the local preference."""
        for prefix in (*map(host_route, ips_of(self.apps)), *self.prefixes):
            for router in self.routers.split():
                attributes = frozenset(self.communities.split()), self.local_pref if router == "r1" else 100
                for version in self.via or (6 if ":" in prefix else 4,):
                    yield from ((router, f"{node}-{version}", prefix, *attributes) for node in self.nodes.split())


class Network:
    """What an administrator writes, and what the routers make of it."""

    def __init__(self, user: Installed) -> None:
        self.user, self.lab, self.routers = user, user.lab, fabric.running(user.lab.topology)
        self._written: dict[str, dict[str, Spec]] = {"BGPPeer": {}, "BGPAdvertisement": {}}

    def peers(self, routers: str = "r1 r2", versions: Iterable[int] = (4, 6), suffix: str = "", **spec: Any) -> dict[str, Spec]:
        """BGPPeers by name, one for each router and IP version."""
        found: dict[str, Spec] = {}
        for name in routers.split():
            router = self.lab.topology.machine(name)
            asns = {"myASN": fabric.SPEAKER_AS} | ({} if "dynamicASN" in spec else {"peerASN": ASNS[name]})
            for version in versions:
                address = str(router.ip if version == 4 else router.ip6)
                found[f"{name}-{version}{suffix}"] = {
                    **asns,
                    "peerAddress": address,
                    "passwordSecret": {"name": SECRET},
                    **spec,
                }
        return found

    async def start(self, peers: Mapping[str, Spec] | None = None, /, **advertisements: Spec) -> None:
        """Begin with routers that have no routes; unless the peers are the same as before, also without sessions."""
        peers = self.peers() if peers is None else peers
        await self._delete("BGPAdvertisement")
        await self.has()
        if peers != self._written["BGPPeer"]:
            await self._delete("BGPPeer")
            await until(lambda: not self.sessions(), "no sessions")
            await self.add("BGPPeer", peers)
        await self.add("BGPAdvertisement", advertisements)

    async def add(self, kind: str, specs: Mapping[str, Spec]) -> None:
        for name, spec in specs.items():
            await self.user.write(kind, name, **spec)
            self._written[kind][name] = spec

    async def change(self, kind: str, name: str, **spec: Any) -> None:
        await self.user.kube.patch(resource_of(kind), name, {"spec": spec}, namespace=SYSTEM)
        self._written[kind][name] = {**self._written[kind][name], **spec}

    async def _delete(self, kind: str) -> None:
        while self._written[kind]:
            await self.user.kube.delete(resource_of(kind), self._written[kind].popitem()[0], namespace=SYSTEM)

    async def serve(self, name: str, host: int, *, annotations: Mapping[str, str] = {}, **more: Any) -> None:
        """Create an IPv4 and an IPv6 Service at this host number, and a dual-stack one at the next."""
        kinds = {"4": ips(host)[:1], "6": ips(host)[1:], "dual": ips(host + 1)}
        for kind, wanted in kinds.items():
            await self.user.service(
                f"{name}-{kind}",
                namespace=NAMESPACE,
                annotations={"metallb.io/loadBalancerIPs": ",".join(wanted), **annotations},
                ipFamilies=["IPv6" if ":" in ip else "IPv4" for ip in wanted],
                ipFamilyPolicy="RequireDualStack" if kind == "dual" else "SingleStack",
                **{"selector": {"app": BACKENDS}, **more},
            )

    async def patch_services(self, name: str, patch: Spec) -> None:
        for kind in ("4", "6", "dual"):
            await self.user.kube.patch(SERVICES, f"{name}-{kind}", patch, namespace=NAMESPACE)

    async def delete_services(self, name: str) -> None:
        for kind in ("4", "6", "dual"):
            await self.user.kube.delete(SERVICES, f"{name}-{kind}", namespace=NAMESPACE)

    def sessions(self) -> set[tuple[str, str]]:
        """The established sessions, as router and neighbor."""
        return {(name, one) for name, router in self.routers.items() for one, up in router.sessions().items() if up}

    def paths(self) -> set[tuple[object, ...]]:
        """All that the routers have received."""
        return {
            (name, one.neighbor, prefix, one.communities, one.local_pref or 100)
            for name, router in self.routers.items()
            for prefix, paths in router.routes().items()
            if prefix not in FOREIGN.values()
            for one in paths
        }

    async def has(self, *routes: Routes) -> None:
        """Wait until the routers have exactly these routes, and reach the Services of their `apps`."""
        expected = {path for one in routes for path in one.paths()}

        def so() -> bool:
            reached = (self.reaches(router, ips_of(one.apps)) for one in routes for router in one.routers.split())
            return self.paths() == expected and all(reached) and (not routes or self.paths() == expected)

        try:
            await until(so, "the routes and their traffic")
        except WaitTimeoutError:
            assert self.paths() == expected  # Shows the difference.
            raise

    def reaches(self, machine: str, addresses: Iterable[str], port: int = 80) -> bool:
        """Whether every address answers HTTP."""
        urls = [f"http://[{one}]:{port}/" if ":" in one else f"http://{one}:{port}/" for one in addresses]
        return (
            not urls
            or not self.lab.run_on(
                machine, "curl", "-sf", "--fail-early", "--connect-timeout", "0.5", "--max-time", "3", *urls
            ).returncode
        )

    def run(self, machine: str, command: str) -> str:
        done = self.lab.run_on(machine, *command.split())
        assert not done.returncode, done.stderr
        return done.stdout

    @contextmanager
    def dropping(self, machine: str, match: str) -> Iterator[None]:
        """Drop the incoming packets that an nftables expression matches."""
        self.run(machine, f"nft table inet loss {{ chain in {{ type filter hook prerouting priority 0; {match} drop; }}; }}")
        try:
            yield
        finally:
            self.run(machine, "nft delete table inet loss")

    def frr(self, what: str) -> Any:
        """What r1 shows."""
        return json.loads(self.routers["r1"].query(f"show {what} json"))

    def frr_neighbors(self) -> list[Spec]:
        """What r1 shows of its established sessions."""
        return [one for one in self.frr("bgp neighbors").values() if one["bgpState"] == "Established"]

    async def metrics(self, node: str, holds: Callable[[Callable[..., float]], object], what: str) -> None:
        """Wait until a speaker's metrics satisfy a condition, which looks values up by name and some labels; -1 if absent."""

        async def so() -> object:
            page = await self.user.metrics("speaker-", node)
            samples = [one for family in text_string_to_metric_families(page) for one in family.samples]

            def value(name: str, **labels: str) -> float:
                return next((one.value for one in samples if one.name == name and labels.items() <= one.labels.items()), -1)

            return holds(value)

        await until(so, f"{what} in the metrics of {node}")


def _routers(lab: Lab) -> list[Router]:
    def neighbors(asn: int) -> tuple[Neighbor, ...]:
        return tuple(
            Neighbor(
                name=f"{node.name}-{ip.version}", asn=asn, address=str(ip), password=PASSWORD, graceful_restart_s=120, bfd=Bfd()
            )
            for node in lab.topology.nodes
            for ip in (node.ip, node.ip6)
        )

    unnumbered = tuple(Neighbor(name=f"{node}-0", asn=EXTERNAL, interface=f"to-{node}", bfd=Bfd()) for node in UNNUMBERED)
    networks = (f"address-family {family} unicast\nnetwork {one}\nexit-address-family" for family, one in FOREIGN.items())
    r1, r2 = (str(one.ip) for one in lab.topology.routers)
    more = "\n".join([f"router bgp {ASNS['r1']}", *networks, "exit"])
    return [
        Router(kind=Kind.FRR, asn=ASNS["r1"], router_id=r1, neighbors=neighbors(ASNS["r1"]) + unnumbered, paths=8, more=more),
        Router(kind=Kind.BIRD, asn=ASNS["r2"], router_id=r2, neighbors=neighbors(EXTERNAL), paths=8),
    ]


@asynccontextmanager
async def network(lab: Lab) -> AsyncIterator[Network]:
    """Set everything up, and leave only the product and the web servers behind."""
    async with AsyncExitStack() as undo:
        stage = await undo.enter_async_context(Stage.opened(lab.paths))
        await stage.install_basic()
        await stage.deploy_backends()
        for node in UNNUMBERED:
            far = f"to-{node}"
            stage.execute(
                node, "ip", "link", "add", "uplink", "up", "type", "veth", "peer", far, "netns", lab.topology.netns("r1")
            )
            undo.callback(stage.execute, node, "ip", "link", "delete", "uplink")
            stage.execute("r1", "ip", "link", "set", far, "up")
        control.call(lab.paths, "routers", routers=_routers(lab))
        undo.callback(control.call, lab.paths, "routers")
        data = {"username": "", "password": base64.b64encode(PASSWORD.encode()).decode()}
        secret = {"apiVersion": "v1", "kind": "Secret", "metadata": {"name": SECRET}, "type": "kubernetes.io/basic-auth"}
        await stage.kube.create(SECRETS, secret | {"data": data}, namespace=SYSTEM)
        undo.push_async_callback(stage.kube.delete, SECRETS, SECRET, namespace=SYSTEM)
        made = Network(await undo.enter_async_context(opened(lab)))
        for name, ranges in POOLS.items():
            await made.user.pool(name, *ranges, labels={"pool": name})
        await made.user.write("Community", "names", communities=[{"name": "rack", "value": "64512:9"}])
        for app, (host, label) in APPS.items():
            await made.serve(app, host, labels={"app": label})
        yield made
