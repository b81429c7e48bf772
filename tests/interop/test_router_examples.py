"""FRR and BIRD accept every configuration that the manual gives for them, and then take a speaker's route."""

from __future__ import annotations

import re
import select
import socket
from ipaddress import IPv4Address, ip_address, ip_network
from pathlib import Path

import pytest
import yaml
from msgspec.structs import replace

from lab.network.setns import inside
from lab.routers.model import Kind, Router
from lab.routers.process import started
from speaker.bgp.model import Family, Neighbor, Route
from tests.interop.bfd_neighbors import watched, watching
from tests.interop.bgp import running
from tests.interop.peers import BIRD_NS, GOBGP_NS, US, wired
from tests.support.manual.examples import code_block
from tests.support.networks.hosts import ip, nft, sysctl
from tests.support.patience import PATIENCE_S
from tests.support.programs import ROOT
from tests.support.speaker.bgp.neighbors import table

pytestmark = pytest.mark.needs("root", "vtysh", "bird")

PAGE = "how-to/routers.md"
NODE = IPv4Address("192.168.20.10")
PREFIX = "203.0.113.1/32"
GTSM_TTL = 255
PLAIN = Neighbor(name="router", peer=ip_address("192.168.20.1"), local=NODE, local_as=64512, peer_as=64513, router_id=NODE)


def optional_lines(router: str) -> list[str]:
    """Return the router's lines in the page's tables: those for BFD, the password and TTL security."""
    lines = re.findall(rf"(?m)^\| {router} \| `([^`]+)` \|$", (ROOT / "docs" / PAGE).read_text())
    assert len(lines) == 3
    return lines


def frr_with(lines: list[str]) -> str:
    example = code_block(PAGE, "text", "bgp listen range")
    return example.replace(" address-family", "\n".join([*lines, " address-family"]))


def frr_with_all_options() -> str:
    return code_block(PAGE, "text", "profile quick") + frr_with(optional_lines("FRR"))


def bird_with_all_options() -> str:
    example = code_block(PAGE, "text", "protocol bgp nodes")
    return example.removesuffix("}\n") + "\n".join([*optional_lines("BIRD 2"), "}\n"])


def router_with(kind: Kind, configuration: str) -> Router:
    return Router(kind=kind, asn=0, router_id="", more=configuration)


@pytest.mark.parametrize(("kind", "configuration"), [(Kind.FRR, frr_with_all_options), (Kind.BIRD, bird_with_all_options)])
async def test_the_example_takes_a_route_with_bfd_a_password_and_ttl_security(kind, configuration, tmp_path: Path) -> None:
    neighbor = replace(PLAIN, password="correct-horse", outgoing_ttl=GTSM_TTL, incoming_ttl=GTSM_TTL)
    with wired(), started(router_with(kind, configuration()), GOBGP_NS, tmp_path / kind) as router:
        async with running(tmp_path / "run") as us, watching(us) as watch:
            us.want([neighbor], {neighbor.key: table(Route(ip_network(PREFIX)))})
            watch.want([watched(neighbor, detect_multiplier=10)])

            def is_routed() -> bool:
                bfd = [(session.state, session.peer_state) for session in watch.status.sessions]
                return bfd == [("up", "up")] and router.kernel() == {PREFIX: [str(NODE)]}

            await us.until(is_routed, "BGP and BFD are up")


def test_frr_accepts_the_unnumbered_peer_and_the_lines_that_other_pages_advise(tmp_path: Path) -> None:
    pages = [page for page in (ROOT / "docs").rglob("*.md") if "development" not in page.relative_to(ROOT).parts]
    advised = [line for page in pages for line in re.findall(r"`((?:no )?bgp (?:bestpath|ebgp)[^`]+)`", page.read_text())]
    assert advised
    configuration = frr_with(advised) + code_block(PAGE, "text", "eth3")
    with wired(), started(router_with(Kind.FRR, configuration), GOBGP_NS, tmp_path) as router:
        assert "neighbor eth3 interface peer-group nodes" in router.query("show running-config")


def test_frr_accepts_the_example_as_it_is_rearranged_for_unifi(tmp_path: Path) -> None:
    lines = frr_with([]).splitlines()
    configuration = "\n".join(sorted(lines, key=lambda line: line.startswith("ip prefix-list")))
    with wired(), started(router_with(Kind.FRR, configuration), GOBGP_NS, tmp_path) as router:
        assert "203.0.113.0/24" in router.query("show ip prefix-list pool")


@pytest.mark.parametrize(("kind", "words"), [(Kind.FRR, "bgp listen range"), (Kind.BIRD, "protocol bgp nodes")])
async def test_a_restarted_speaker_with_the_manuals_bgppeer_gets_its_session_back(kind, words, tmp_path: Path) -> None:
    *_, peer = yaml.safe_load_all(code_block("how-to/bgp.md", "yaml", "kind: IPAddressPool"))
    assert peer["spec"]["enableGracefulRestart"]
    assert "bfdProfile" not in peer["spec"]
    neighbor = replace(PLAIN, graceful_restart_s=120)
    with wired(), started(router_with(kind, code_block(PAGE, "text", words)), GOBGP_NS, tmp_path / kind) as router:
        for prefix in (PREFIX, "203.0.113.2/32"):
            async with running(tmp_path / "run") as us:
                us.want([neighbor], {neighbor.key: table(Route(ip_network(prefix)))})
                # A router that has locked the speaker out forgets it after the 120 s of graceful restart.
                await us.until(lambda prefix=prefix: prefix in router.kernel(), f"the route to {prefix}", limit_s=90)


def with_ipv6(kind: Kind, *, over_ipv6: bool) -> str:
    if kind is Kind.FRR:
        ranges = ["bgp listen range 2001:db8:3::/64 peer-group nodes"] if over_ipv6 else []
        return frr_with(ranges) + code_block(PAGE, "text", "address-family ipv6")
    channel, kernel = code_block(PAGE, "text", "ipv6 {").splitlines()
    example = code_block(PAGE, "text", "protocol bgp nodes")
    if over_ipv6:
        example = example.replace("range 192.168.20.0/24", "range 2001:db8:3::/64")
    return example.removesuffix("}\n") + f"{channel}\n}}\n{kernel}\n"


@pytest.mark.parametrize("over_ipv6", [False, True])
@pytest.mark.parametrize("kind", [Kind.FRR, Kind.BIRD])
async def test_the_ipv6_example_takes_only_the_pools_route(kind, over_ipv6, tmp_path: Path) -> None:
    next_hop = ip_address("2001:db8:3::10")
    neighbor = replace(PLAIN, families=(Family.IPV4, Family.IPV6))
    if over_ipv6:
        neighbor = replace(PLAIN, peer=ip_address("2001:db8:3::1"), local=next_hop, families=(Family.IPV6,))
    in_pool = "2001:db8:113::1/128"
    routes = table(*(Route(ip_network(prefix), next_hop=next_hop) for prefix in ("2001:db8:99::1/128", in_pool)))
    with wired(), started(router_with(kind, with_ipv6(kind, over_ipv6=over_ipv6)), GOBGP_NS, tmp_path / kind) as router:
        async with running(tmp_path / "run") as us:
            us.want([neighbor], {neighbor.key: routes})
            await us.until(lambda: router.kernel() == {in_pool: [str(next_hop)]}, "only the pool's route")


@pytest.mark.needs("nft")
def test_the_rule_for_a_stateful_router_ends_the_stall_of_a_client_in_the_nodes_subnet() -> None:
    client_ns = BIRD_NS
    with wired(), socket_in(US) as server, socket_in(client_ns) as client:
        ip(US, "link add lan type bridge; link set gobgp master lan; link set bird master lan; address flush dev gobgp")
        ip(US, f"address add {NODE}/24 dev lan; link set lan up; address add {PREFIX} dev lo")
        ip(client_ns, "address add 192.168.20.50/24 dev port; route add 203.0.113.0/24 via 192.168.20.1")
        ip(GOBGP_NS, f"route add {PREFIX} via {NODE}")
        sysctl(GOBGP_NS, "ipv4/ip_forward", 1)
        for interface in ("all", "port"):
            sysctl(GOBGP_NS, f"ipv4/conf/{interface}/send_redirects", 0)
        nft(GOBGP_NS, "table inet filter { chain forward { type filter hook forward priority 0; ct state invalid drop; }; }")
        server.bind(("203.0.113.1", 80))
        server.listen()
        client.connect(("203.0.113.1", 80))
        client.sendall(b"request")
        assert select.select([server], [], [], 1) == ([], [], []), "the router should drop all but the SYN"

        nft(GOBGP_NS, f"insert rule inet filter forward {code_block(PAGE, 'text', 'ip saddr')}")
        connection, _ = server.accept()
        with connection:
            assert connection.recv(100) == b"request"


def socket_in(namespace: str) -> socket.socket:
    with inside(namespace):
        made = socket.socket()
    made.settimeout(PATIENCE_S)
    return made
