"""Renders ExaBGP's configuration file, in the grammar of ExaBGP 5.0 (pinned).

ExaBGP rejects the whole file for one bad line. So pass to render() only neighbors that are within config/peer_limits.py and
pass check().
"""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable, Sequence
from typing import Final

from config.problem import Finding
from speaker.bgp.model import Family, Neighbor

_GRACEFUL_RESTART_MAX_S: Final = 4095
"""The longest graceful restart time, because the field has 12 bits (RFC 4724 section 3)."""
PROCESS: Final = "speaker"


def check(neighbors: Sequence[Neighbor]) -> dict[str, Finding]:
    """Return an error, by name, for each neighbor whose session ExaBGP could not distinguish from an earlier one's."""
    problems: dict[str, Finding] = {}
    names_by_key: dict[object, str] = {}
    for neighbor in neighbors:
        if neighbor.key in names_by_key:
            message = (
                f"BGPPeer {names_by_key[neighbor.key]} already peers with {neighbor.peer} using the same source address, "
                "ASN and router ID"
            )
            remedy = "set a different sourceAddress or routerID on one of them"
            problems[neighbor.name] = Finding("spec.peerAddress", "duplicate", message, remedy, str(neighbor.peer))
        else:
            names_by_key[neighbor.key] = neighbor.name
    return problems


def render(neighbors: Iterable[Neighbor], *, run: str, generation: int) -> str:
    """Return the text of ExaBGP's configuration file for these neighbors.

    `run` is the command line of the API helper (exabgp_relay.py).
    `generation` numbers this version of the file, so that the supervisor can see when it is loaded.
    """
    sections = [f"process {PROCESS} {{\n  run {run};\n  encoder json;\n  respawn false;\n}}\n"]
    ordered = sorted(neighbors, key=_order)
    sections += [_neighbor_section(neighbor, generation) for neighbor in ordered]
    return "\n".join(sections)


def redact(output: str) -> str:
    """Return ExaBGP's output without passwords: its error messages can quote the configuration file."""
    return re.sub(r"md5-password.*", "md5-password (redacted)", output)


def _order(neighbor: Neighbor) -> tuple[int, int, str]:
    return neighbor.peer.version, int(neighbor.peer), neighbor.name


def generation_tag(generation: int) -> str:
    """Return the marker by which `show neighbor configuration` shows that this version of the file is loaded."""
    return f"g={generation}/"


def _neighbor_section(neighbor: Neighbor, generation: int) -> str:
    families = " ".join(f"{family};" for family in neighbor.families)
    events = "neighbor-changes; negotiated; receive { parsed; open; notification; refresh; }"
    lines = [f"neighbor {neighbor.peer} {{"]
    lines += [f"  {setting};" for setting in _settings(neighbor, generation)]
    lines.append(f"  family {{ {families} }}")
    lines.append(f"  capability {{ {_capabilities(neighbor)} }}")
    if _uses_extended_next_hop(neighbor):
        lines.append("  nexthop { ipv4 unicast ipv6; }")
    lines.append(f"  api {{ processes [ {PROCESS} ]; {events} }}")
    lines.append("}\n")
    return "\n".join(lines)


def _settings(neighbor: Neighbor, generation: int) -> list[str]:
    lines = [
        # ExaBGP has no settings for the generation and the connect time, so the description
        # carries them. supervisor.py and dialing.py read them back.
        f'description "{generation_tag(generation)}retry={neighbor.connect_time_s:g}"',
        f"router-id {neighbor.router_id}",
        f"local-address {neighbor.local or 'auto'}",
        f"local-as {neighbor.local_as}",
        f"peer-as {neighbor.peer_as or 'auto'}",
        f"hold-time {neighbor.hold_time_s}",
        "adj-rib-in false",
        "adj-rib-out true",
        "manual-eor true",  # rib.py decides when to send End-of-RIB.
        f"connect {neighbor.port}",
    ]
    if neighbor.interface:
        lines.append(f"source-interface {neighbor.interface}")
    if neighbor.outgoing_ttl is not None:
        lines.append(f"outgoing-ttl {neighbor.outgoing_ttl}")
    if neighbor.incoming_ttl is not None:
        lines.append(f"incoming-ttl {neighbor.incoming_ttl}")
    if neighbor.password:
        secret = base64.b64encode(neighbor.password.encode()).decode()
        lines += ["md5-base64 true", f"md5-password {secret}"]
    return lines


def _uses_extended_next_hop(neighbor: Neighbor) -> bool:
    """Return whether to offer IPv6 next hops for IPv4 routes (RFC 8950).

    ExaBGP ignores the setting unless the neighbor has both families: the route's and the next hop's.
    """
    dual_stack = set(neighbor.families) == set(Family)
    return neighbor.extended_next_hop and dual_stack


def _capabilities(neighbor: Neighbor) -> str:
    words = ["asn4 enable;", "route-refresh enable;"]
    if _uses_extended_next_hop(neighbor):
        words.append("nexthop enable;")
    if neighbor.graceful_restart_s is not None:
        words.append(f"graceful-restart {min(neighbor.graceful_restart_s, _GRACEFUL_RESTART_MAX_S)};")
    return " ".join(words)
