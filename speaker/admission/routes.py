"""Delays the advertisement and withdrawal of this node's BGP routes, and runs the checks that they wait for.

admit_route() in decide/admission.py has the rules.
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from typing import Final

from msgspec.structs import replace

from config.model import IPAddress, ServiceKey
from speaker.admission.advertisers import AdvertiserLookup
from speaker.admission.proxy_gate import ProxyGate
from speaker.admission.runner import Admission
from speaker.bgp.advertising import sharing, successors
from speaker.bgp.advertising.routes import BgpDecision
from speaker.decide import memo
from speaker.decide.admission import Facts, admit_route
from speaker.decide.health import Steers
from speaker.decide.reason import Reason
from speaker.decide.time_limits import PLANNED_MOVE_WAIT_S, READY_WAIT_S
from speaker.decide.world import Service, World

RULES_POLL_S: Final = 0.1


def _others_may_steer(world: World) -> bool:
    """Return whether any node may be running traffic steering.

    Where none does, as with a proxy that has no health port, nothing is forwarded, so no route waits for its rules.
    """
    if world.join_wait:
        return True
    return any(health.steers is not Steers.NO for health in world.cluster.health.values())


class RouteAdmission:
    """Delays a BGP route until this node can serve it, and its withdrawal until another node advertises.

    The announcer passes each decision through admit(). Layer 2's `admission` has the timer, which serves both protocols.
    """

    def __init__(self, admission: Admission, proxy_gate: ProxyGate, advertisers: AdvertiserLookup) -> None:
        self._admission = admission
        self._proxy_gate = proxy_gate
        self._advertisers = advertisers
        self._now = asyncio.get_running_loop().time
        self._planned_move_deadlines: dict[ServiceKey, float] = {}
        self._rules_deadlines: dict[ServiceKey, float] = {}
        self._memo_owner = object()  # Not `self`, which refers to the latest World and would keep it alive.

    def admit(
        self, service: Service, wanted: BgpDecision, current: Mapping[ServiceKey, BgpDecision], world: World
    ) -> BgpDecision:
        """Return what to advertise for a Service now: `wanted`, unless its advertisement or withdrawal must wait.

        `current` has the decisions in effect for all Services.
        """
        before = current.get(service.key)
        after = self._admit(service, wanted, current, world)
        advertised = self._advertised(world)
        for ip in advertised.keys() & service.addresses:
            if after.advertises((ip,)):
                advertised[ip] = True
            elif before is not None and before.advertises((ip,)):
                del advertised[ip]
        return after

    def _advertised(self, world: World) -> dict[IPAddress, bool]:
        """Return this snapshot's cache of whether each shared IP is advertised for any of its Services."""
        return memo.table(self._memo_owner, world)

    def _admit(
        self, service: Service, wanted: BgpDecision, current: Mapping[ServiceKey, BgpDecision], world: World
    ) -> BgpDecision:
        before = current.get(service.key)
        if before is not None and before.advertises(service.addresses):
            return self._continue(service, before, wanted, world)
        if not wanted.offers:
            self.forget(service.key)
            return wanted
        self._end_planned_move(service.key)
        if self._is_advertised(service.addresses[0], current, world):  # The traffic comes here anyway.
            return wanted
        return self._start(service, wanted, world)

    def _is_advertised(self, ip: IPAddress, current: Mapping[ServiceKey, BgpDecision], world: World) -> bool:
        keys = world.sharers.get(ip, ())
        if len(keys) <= 1:
            return False
        advertised = self._advertised(world)
        if ip not in advertised:
            decisions = (current[key] for key in keys if key in current)
            advertised[ip] = any(decision.advertises((ip,)) for decision in decisions)
        return advertised[ip]

    def forget(self, key: ServiceKey) -> None:
        """Cancel a Service's waits for forwarding rules and for a route's planned move."""
        self._rules_deadlines.pop(key, None)
        self._end_planned_move(key)

    def _end_planned_move(self, key: ServiceKey) -> None:
        self._planned_move_deadlines.pop(key, None)
        self._advertisers.forget(key)

    def _start(self, service: Service, wanted: BgpDecision, world: World) -> BgpDecision:
        """Decide on a Service that is not advertised yet: return `wanted`, or no route while it must wait."""
        now = self._now()
        proxy_deadline = self._proxy_gate.group_deadline(service, world)
        if world.join_wait:
            proxy_deadline = max(proxy_deadline, self._proxy_gate.boot_deadline())
        rules_deadline = 0.0
        lacks_rules = self._admission.is_steering_starting()
        if lacks_rules and _others_may_steer(world) and successors.others_may_advertise(service, world):
            rules_deadline = self._rules_deadlines.setdefault(service.key, now + READY_WAIT_S)
        crashed_node = sharing.better_crashed_node(service, world)
        if not proxy_deadline and not rules_deadline and crashed_node is None:
            return wanted
        facts = Facts(
            previous_owner=successors.predecessor(service, world),
            wait_for_proxy_until=proxy_deadline,
            wait_for_rules_until=rules_deadline,
            better_crashed_node=crashed_node,
        )
        verdict = admit_route(service, world, facts, now)
        if verdict is None:
            return wanted
        if verdict.reason is Reason.WAITING_FOR_STEERING:
            self._admission.recheck(service.addresses[0], now + RULES_POLL_S)
        elif verdict.reason is Reason.WAITING_FOR_KUBE_PROXY:
            self._proxy_gate.ask_about_group(service, world)
            self._admission.recheck(service.addresses[0], proxy_deadline)
        return BgpDecision(service.key, (), verdict.reason, verdict.detail)

    def _continue(self, service: Service, before: BgpDecision, wanted: BgpDecision, world: World) -> BgpDecision:
        """Decide on a Service that is advertised: return `wanted`, or the routes of `before` while the withdrawal must wait."""
        now = self._now()
        deadline = self._planned_move_deadlines.get(service.key, now + PLANNED_MOVE_WAIT_S)
        successor = None
        if service.health_port and world.me in service.ready_nodes:  # Only a Local Service with an endpoint here awaits one.
            successor = successors.awaited(service, before, wanted, world, self._advertisers.answer(service.key))
        lacks_endpoints = wanted.reason in {Reason.NO_READY_ENDPOINT, Reason.NO_LOCAL_ENDPOINT}
        facts = Facts(
            answering=True,
            outage_grace_until=self._admission.outage_grace_until if lacks_endpoints else 0.0,
            successor=successor,
            wait_for_successor_until=deadline,
        )
        verdict = admit_route(service, world, facts, now)
        if verdict is None:
            self.forget(service.key)
            return wanted
        if verdict.reason is Reason.WAITING_FOR_SUCCESSOR:
            self._planned_move_deadlines[service.key] = deadline
            self._advertisers.ask(service)
        assert verdict.wake_at is not None, "every wait has a limit"
        self._admission.recheck(service.addresses[0], verdict.wake_at)
        return replace(before, reason=verdict.reason, detail=verdict.detail, kept_in_maintenance=False)
