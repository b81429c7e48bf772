"""Builds Planners and reads their decisions."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from config.model import Config, ServiceKey
from controller.decide.plan import Change, Decision, Planner
from controller.decide.world import Service
from controller.retention_store import decoded, encoded
from tests.support.builders import World, a_config, a_pool

POOL = a_config(a_pool("default", "10.0.0.0/30"))


def plan(world: World) -> Mapping[ServiceKey, Decision]:
    """Decide everything from scratch. Tests compare the Planner's incremental results with it."""
    everything = Change(
        services=world.services,
        config=world.config,
        quotas=world.quotas,
        retention=world.retention,
        now=world.now,
        nodes=world.nodes,
        doubt=world.doubt,
    )
    decisions = Planner(world.lb_class).handle(everything)
    return {decision.service: decision for decision in decisions}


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


class Site:
    """A planner whose decisions are written at once. Each action returns the IPs of all Services, by name."""

    def __init__(self, *, edit_s=0.0):
        self.planner, self.now, self.edit_s = Planner(edit_s=edit_s), 0.0, edit_s
        self.configure()

    def ips(self):
        return {key.partition("/")[2]: ips(one) for key, one in self.planner.decisions.items()}

    def pools(self, **ranges):
        """The pool named "public" has `autoAssign: false`."""
        return self.configure(*(a_pool(name, text, auto_assign=name != "public") for name, text in ranges.items()))

    def configure(self, *pools, **change):
        return self._handle(config=a_config(*pools), **change)

    def put(self, *services):
        return self._handle(services={one.key: one for one in services})

    def edit(self, name, **fields):
        return self.put(replace(self.planner.services[f"default/{name}"], **fields))

    def delete(self, name):
        return self._handle(services={f"default/{name}": None})

    def wait(self, seconds):
        """Let time pass. The planner runs only if it has asked to."""
        self.now += seconds
        due_at = self.planner.wake_at()
        return self._handle() if due_at is not None and due_at <= self.now else self.ips()

    def restart(self, *edited, config=None):
        """`edited` Services change while no controller runs, and `config` replaces the configuration meanwhile."""
        old, self.planner = self.planner, Planner(edit_s=self.edit_s)
        keys = sorted({*old.retention.entries, *old.retention.last.entries})
        stored = {key: encoded(old.retention.to_store(key)) for key in keys}
        services = old.services | {service.key: service for service in edited}
        retention = {key: decoded(stored[key]) for key in stored}
        return self._handle(
            services=services, config=config or old.config, quotas=old.quotas, nodes=old.nodes, retention=retention
        )

    def _handle(self, **change):
        decisions = self.planner.handle(Change(**change, now=self.now))
        assert not any(one.failure for one in decisions)
        written = {one.service: replace(self.planner.services[one.service], recorded=one.desired) for one in decisions}
        self.planner.handle(Change(services=written, now=self.now))
        self.planner.check_invariants()
        return self.ips()


class UnreadableLabels(dict[str, str]):
    """Labels that raise when read."""

    def get(self, *_: object) -> Any:
        raise RuntimeError("cursed")

    __contains__ = __iter__ = __getitem__ = get
