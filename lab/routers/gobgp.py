"""Writes GoBGP's configuration, and parses the JSON output of the gobgp command. Pure."""

from __future__ import annotations

from typing import Any, Final

import msgspec

from lab.routers.model import Neighbor, ReceivedRoute, Router, Routes, by_name, ordered

_ESTABLISHED: Final = 6
_AS_PATH, _NEXT_HOP, _LOCAL_PREF, _COMMUNITIES, _MP_REACH, _LARGE = 2, 3, 5, 8, 14, 32
"""Path attributes, by their type codes (IANA's registry of BGP path attributes)."""


def configuration(router: Router) -> str:
    """Return gobgpd's configuration file, as JSON."""
    own = {"config": {"as": router.asn, "router-id": router.router_id, "port": router.port}}
    return msgspec.json.encode({"global": own, "neighbors": [_session(one) for one in router.neighbors]}).decode()


def _session(neighbor: Neighbor) -> dict[str, Any]:
    restart = neighbor.graceful_restart_s
    own = {"local-as": neighbor.own_asn} if neighbor.own_asn else {}
    timers = {
        "hold-time": neighbor.hold_time_s,
        "keepalive-interval": neighbor.hold_time_s / 3,
        "idle-hold-time-after-reset": 1,
    }
    return {
        "config": {"neighbor-address": neighbor.address, "peer-as": neighbor.asn, "auth-password": neighbor.password, **own},
        "transport": {"config": {"passive-mode": neighbor.passive, "local-address": neighbor.local}},
        "timers": {"config": timers},
        "ebgp-multihop": {"config": {"enabled": neighbor.hops > 0, "multihop-ttl": neighbor.hops}},
        "ttl-security": {"config": {"enabled": neighbor.ttl_security, "ttl-min": 255 if neighbor.ttl_security else 0}},
        "graceful-restart": {"config": {"enabled": restart > 0, "restart-time": restart}},
        "afi-safis": [
            {
                "config": {"afi-safi-name": f"{family}-unicast"},
                "mp-graceful-restart": {"config": {"enabled": restart > 0}},
            }
            for family in neighbor.families
        ],
    }


def routes(router: Router, *texts: str) -> Routes:
    """Parse `gobgp global rib -a FAMILY -j`, for every family."""
    found: Routes = {}
    for text in texts:
        document: dict[str, list[dict[str, Any]]] = msgspec.json.decode(text)
        for prefix, paths in document.items():
            found[prefix] = [_parse_route(router, one) for one in paths]
    return ordered(found)


def _parse_route(router: Router, path: dict[str, Any]) -> ReceivedRoute:
    attributes = {one["type"]: one for one in path["attrs"]}
    standard = attributes.get(_COMMUNITIES, {}).get("communities", ())
    large = attributes.get(_LARGE, {}).get("value", ())
    return ReceivedRoute(
        neighbor=by_name(router.neighbors, path["neighbor-ip"]),
        next_hop=(attributes.get(_NEXT_HOP) or attributes[_MP_REACH])["nexthop"],
        as_path=tuple(asn for segment in attributes[_AS_PATH].get("as_paths", ()) for asn in segment["asns"]),
        local_pref=attributes.get(_LOCAL_PREF, {}).get("value"),
        communities=frozenset(
            (
                *(f"{number >> 16}:{number & 0xFFFF}" for number in standard),
                *(f"large:{one['ASN']}:{one['LocalData1']}:{one['LocalData2']}" for one in large),
            )
        ),
    )


def sessions(router: Router, text: str) -> dict[str, bool]:
    """Parse `gobgp neighbor -j`: which neighbours have a session."""
    seen: list[dict[str, Any]] = msgspec.json.decode(text)
    up = {one["state"]["neighbor_address"] for one in seen if one["state"].get("session_state") == _ESTABLISHED}
    return {one.name: one.address in up for one in router.neighbors}
