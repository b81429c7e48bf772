"""Builds Planners and reads their decisions."""

from __future__ import annotations

from typing import Any

from config.model import Config
from controller.decide.plan import Change, Decision, Planner
from controller.decide.world import Service
from tests.builders import a_config, a_pool

POOL = a_config(a_pool("default", "10.0.0.0/30"))


def planner(*services: Service, config: Config = POOL, lb_class: str = "") -> Planner:
    made = Planner(lb_class)
    made.handle(Change(services={service.key: service for service in services}, config=config))
    made.check_invariants()
    return made


def decided(service: Service, config: Config = POOL, lb_class: str = "") -> Decision:
    made = planner(service, config=config, lb_class=lb_class)
    return made.decisions[service.key]


def ips(decision: Decision) -> str:
    return " ".join(map(str, decision.recorded.addresses))


class UnreadableLabels(dict[str, str]):
    """Labels that raise when read."""

    def get(self, *_: object) -> Any:
        raise RuntimeError("cursed")

    __contains__ = __iter__ = __getitem__ = get
