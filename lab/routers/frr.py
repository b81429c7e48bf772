"""Writes FRR's configuration, and parses the JSON output of vtysh. Pure."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lab.routers.model import EXTERNAL, Neighbor, ReceivedRoute, Router, Routes, by_name, ordered

_WELL_KNOWN: Final = {
    "graceful-shutdown": "65535:0",
    "blackhole": "65535:666",
    "no-export": "65535:65281",
    "no-advertise": "65535:65282",
    "local-AS": "65535:65283",
    "no-peer": "65535:65284",
}
"""Communities that FRR shows by name."""


def configuration(router: Router) -> str:
    """Return the vtysh commands for all daemons of FRR."""
    lines: list[str] = []
    if any(neighbor.bfd for neighbor in router.neighbors):
        lines.append("bfd")
        for neighbor in router.neighbors:
            if neighbor.bfd:
                lines += [
                    f" profile {neighbor.name}",
                    f"  detect-multiplier {neighbor.bfd.multiplier}",
                    f"  receive-interval {neighbor.bfd.interval_ms}",
                    f"  transmit-interval {neighbor.bfd.interval_ms}",
                    " exit",
                ]
        lines.append("exit")
    if router.asn:
        lines += [
            f"router bgp {router.asn}",
            f" bgp router-id {router.router_id}",
            " no bgp ebgp-requires-policy",
            " no bgp network import-check",
            " bgp bestpath as-path multipath-relax",
        ]
        for neighbor in router.neighbors:
            lines += [f" {line}" for line in _session(neighbor)]
        for family in ("ipv4", "ipv6"):
            lines.append(f" address-family {family} unicast")
            if router.paths > 1:
                lines += [f"  maximum-paths {router.paths}", f"  maximum-paths ibgp {router.paths}"]
            for neighbor in router.neighbors:
                active = "" if family in neighbor.families else "no "
                lines.append(f"  {active}neighbor {_name(neighbor)} activate")
            lines.append(" exit-address-family")
        lines.append("exit")
    return "\n".join((*lines, router.more)) + "\n"


def _name(neighbor: Neighbor) -> str:
    return neighbor.address or neighbor.interface


def _session(neighbor: Neighbor) -> list[str]:
    name = _name(neighbor)
    asn = "external" if neighbor.asn == EXTERNAL else str(neighbor.asn)
    unnumbered = "" if neighbor.address else "interface "
    lines = [f"neighbor {name} {unnumbered}remote-as {asn}"]
    if neighbor.own_asn:
        lines.append(f"neighbor {name} local-as {neighbor.own_asn} no-prepend replace-as")
    if neighbor.password:
        lines.append(f"neighbor {name} password {neighbor.password}")
    lines.append(f"neighbor {name} timers {neighbor.hold_time_s // 3} {neighbor.hold_time_s}")
    if not neighbor.address:
        lines.append(f"neighbor {name} timers connect 1")
    elif neighbor.passive:
        lines.append(f"neighbor {name} passive")
    if neighbor.local:
        lines.append(f"neighbor {name} update-source {neighbor.local}")
    if neighbor.hops:
        lines.append(f"neighbor {name} ebgp-multihop {neighbor.hops}")
    if neighbor.ttl_security:
        lines.append(f"neighbor {name} ttl-security hops 1")
    if neighbor.extended_next_hop:
        lines.append(f"neighbor {name} capability extended-nexthop")
    if not neighbor.capabilities:
        lines.append(f"neighbor {name} dont-capability-negotiate")
    if neighbor.graceful_restart_s:
        lines.append(f"neighbor {name} graceful-restart")
    else:
        lines.append(f"neighbor {name} graceful-restart-disable")
    if neighbor.bfd:
        lines += [f"neighbor {name} bfd", f"neighbor {name} bfd profile {neighbor.name}"]
    return lines


def routes(router: Router, *texts: str) -> Routes:
    """Parse `show bgp FAMILY unicast json detail`, for every family."""
    found: Routes = {}
    for text in texts:
        document: dict[str, Any] = msgspec.json.decode(text)
        for prefix, seen in document.get("routes", {}).items():
            # FRR 10 describes the prefix in an object around its paths, and FRR 8 in an entry before them.
            entries = seen.get("paths", []) if isinstance(seen, dict) else seen
            found[prefix] = [_parse_route(router, entry) for entry in entries if "aspath" in entry]
    return ordered(found)


def _parse_route(router: Router, path: dict[str, Any]) -> ReceivedRoute:
    hops = sorted(path["nexthops"], key=lambda hop: not hop.get("used"))
    standard = path.get("community", {}).get("string", "").split()
    large = path.get("largeCommunity", {}).get("string", "").split()
    return ReceivedRoute(
        neighbor=by_name(router.neighbors, path["peer"].get("interface") or path["peer"]["peerId"]),
        next_hop=hops[0]["ip"],
        as_path=tuple(asn for segment in path["aspath"]["segments"] for asn in segment["list"]),
        local_pref=path.get("locPrf"),
        communities=frozenset((*(_WELL_KNOWN.get(word, word) for word in standard), *(f"large:{word}" for word in large))),
    )


def sessions(router: Router, text: str) -> dict[str, bool]:
    """Parse `show bgp neighbors json`: which neighbours have a session."""
    seen: dict[str, Any] = msgspec.json.decode(text)
    return {one.name: seen.get(_name(one), {}).get("bgpState") == "Established" for one in router.neighbors}


def bfd_sessions(router: Router, text: str) -> dict[str, bool]:
    """Parse `show bfd peers json`: which neighbours are alive by BFD."""
    seen: list[dict[str, Any]] = msgspec.json.decode(text)
    up = {one["peer"] for one in seen if one["status"] == "up"}
    return {one.name: one.address in up for one in router.neighbors if one.bfd}
