"""Whatever the order in which pools and Services arrive, change, leave and return, IPs stay with their Services."""

import os
from collections import Counter, defaultdict
from ipaddress import ip_network
from random import Random

import pytest

from controller.decide.world import FamilyPolicy
from tests.support.builders import a_pool, a_service, addresses
from tests.support.controller.planners import Site

HISTORIES = int(os.environ.get("HISTORIES", "100"))
RANGES = {
    "a": ("10.0.0.0/31", "10.0.0.2/31", "fc00:{}::/127", "fc00:{}::2/127"),
    "b": ("10.0.1.0/31", "fc01:{}::/127"),
    "public": ("10.0.2.0/31", "fc02:{}::/127"),
}
KINDS = (
    ("10.96.0.1", FamilyPolicy.SINGLE, ("10.0.0.0", "10.0.0.2", "10.0.1.0", "10.0.2.1", "10.9.9.9")),
    ("fd00::1", FamilyPolicy.SINGLE, ("fc00::", "fc01::1")),
    ("10.96.0.1 fd00::1", FamilyPolicy.PREFER_DUAL, ("10.0.0.0 fc00::2", "10.0.0.1 ::1")),
    ("10.96.0.1 fd00::1", FamilyPolicy.REQUIRE_DUAL, ("10.0.0.2 fc00::", "10.0.1.0 fc01::", "10.0.2.0 ::1")),
)
RESERVED = "10.0.0.0 fc00::2 fc00:1::"
RESERVED_FOR_S = "10.0.0.2 fc00:2::1"


class History:
    """Random actions on a site. With `restricted`, pool "a" has reservations, and the namespace a changing quota."""

    def __init__(self, seed, *, restricted):
        self.site = Site()
        self.rng = Random(seed)  # noqa: S311 - a history is its seed
        self.restricted = restricted
        self.ranges = {}
        self.prefix = 0
        self.quotas = {}
        self.undo = None

    def pool_of(self):
        ranges = ((pool, text.format(self.prefix)) for pool, texts in self.ranges.items() for text in texts)
        return {ip: pool for pool, text in ranges for ip in ip_network(text)}

    def act(self):
        rng, site = self.rng, self.site
        name, what = rng.choice("stuvwxy"), rng.random()
        if self.undo and rng.random() < 0.4:
            self.edit(*self.undo)
            self.undo = None
        elif what < 0.1:
            self.prefix = rng.randrange(3)
            self.configure()
        elif what < 0.4:
            pool = rng.choice(list(RANGES))
            self.ranges[pool] = [text for text in RANGES[pool] if rng.random() < 0.7] if what < 0.33 else []
            self.configure()
        elif what < 0.5:
            site.restart()
        elif name not in site.ips():
            self.create(name)
        elif what < 0.6:
            site.delete(name)
            self.undo = None
        elif what < 0.72:
            self.edit(name, (), None)
        elif what < 0.92:
            self.edit(name, (), rng.choice([*RANGES, "typo"]))
        else:
            cluster_ips = site.planner.services[f"default/{name}"].cluster_ips
            requests = next(requests for ips, _, requests in KINDS if addresses(ips) == cluster_ips)
            self.edit(name, addresses(rng.choice(requests)), None)

    def create(self, name):
        cluster_ips, policy, requests = self.rng.choice(KINDS)
        wants = self.rng.choice(requests) if self.rng.random() < 0.35 else ""
        pool = "public" if not wants and self.rng.random() < 0.3 else None
        created = self.rng.randrange(9)
        self.site.put(a_service(name, created=created, cluster_ips=cluster_ips, policy=policy, wants=wants, wants_pool=pool))

    def edit(self, name, ips, pool):
        self.undo = (name, *request_of(self.site.planner.services[f"default/{name}"]))
        self.site.edit(name, wanted_addresses=ips, wanted_pool=pool)

    def configure(self):
        options = {"a": {}, "b": {}, "public": {"auto_assign": False}}
        if self.restricted:
            options["a"]["reserved"] = ",".join(RESERVED.split())
            options["a"]["reserved_for"] = ",".join(f"{ip} default/s" for ip in RESERVED_FOR_S.split())
            self.quotas = {"default": self.rng.randrange(2, 9)}
        texts = {pool: ",".join(ranges).replace("{}", str(self.prefix)) for pool, ranges in self.ranges.items() if ranges}
        self.site.configure(*(a_pool(pool, text, **options[pool]) for pool, text in texts.items()), quotas=self.quotas)


def request_of(service):
    return service.wanted_addresses, service.wanted_pool


def host_part(ip):
    return ip.packed[8:]


class Memory:
    """What one Service may hope for, by its statuses alone. `lost` has the last IP of each family that it lost."""

    def __init__(self):
        self.lost = {}
        self.given_up = False

    def edited(self, service, old, pool_of):
        names_their_pool = service.wanted_pool and all(pool_of.get(ip) == service.wanted_pool for ip in self.lost.values())
        if names_their_pool:
            return
        if old:
            self.lost = {}
        self.given_up = bool(self.lost)

    def awaited(self, old):
        if self.given_up:
            return set()
        return {ip for ip in self.lost.values() if all(held.version != ip.version for held in old)}

    def decided(self, old, new, *, edited):
        if new and self.given_up:
            self.lost = {}
            self.given_up = False
        if not edited:
            self.lost |= {ip.version: ip for ip in old - new}
        elif old and not new:
            self.lost = {ip.version: ip for ip in old}
            self.given_up = True
        self.lost = {version: ip for version, ip in self.lost.items() if ip not in new}


class Step:
    """Performs one action, and checks its result by the statuses alone."""

    def __init__(self, history, seen):
        self.history = history
        self.seen = seen
        self.before = dict(history.site.planner.services)
        history.act()
        self.services = history.site.planner.services
        self.pool_of = history.pool_of()
        self.old = defaultdict(set, {key: set(service.recorded.addresses) for key, service in self.before.items()})
        self.new = {key: set(service.recorded.addresses) for key, service in self.services.items()}
        self.used = set().union(*self.new.values())
        self.requested = {ip for key, service in self.services.items() for ip in set(service.wanted_addresses) - self.new[key]}

    def check(self, memories):
        for key, service in self.services.items():
            old, new = self.old[key], self.new[key]
            if key not in self.before:
                memories[key] = Memory()
            memory = memories[key]
            edited = request_of(self.before.get(key, service)) != request_of(service)
            if edited:
                memory.edited(service, old, self.pool_of)
            if new - old:
                self.check_allowed(service, old, new, memory)
            if not self.history.restricted:
                if not edited:
                    self.check_losses(service, old, new)
                if not service.wanted_addresses:
                    self.check_choice(service, old, new, memory)
            memory.decided(old, new, edited=edited)

    def free_for(self, service):
        allowed = {service.wanted_pool} if service.wanted_pool else {"a", "b"}
        return {ip for ip, pool in self.pool_of.items() if pool in allowed and ip not in self.used}

    def check_allowed(self, service, old, new, memory):
        (pool,) = {self.pool_of[ip] for ip in new}
        assert service.wanted_pool in {None, pool}
        for ip in new - set(service.wanted_addresses) if service.wanted_addresses else ():
            assert (ip.version, host_part(ip)) == (6, host_part(*addresses("::1")))
            assert set(addresses("::1")) <= set(service.wanted_addresses)
            self.seen["requested a host part"] += 1
        if pool == "public" and not any(request_of(service)):
            assert new & (old | memory.awaited(old)), "a public IP that was neither requested nor awaited"
        if self.history.restricted:
            assert len(self.used) <= self.history.quotas["default"]
            assert service.key == "default/s" or new.isdisjoint(addresses(RESERVED_FOR_S))
            reserved = (new - old) & set(addresses(f"{RESERVED} {RESERVED_FOR_S}"))
            assert service.wanted_addresses or reserved <= memory.awaited(old)

    def check_losses(self, service, old, new):
        """Only half of a pair that cannot be completed may go. Two halves may have to make one pair."""
        for ip in (old - new) & self.pool_of.keys():
            assert old - self.pool_of.keys()
            assert not service.wanted_addresses
            assert service.policy is FamilyPolicy.REQUIRE_DUAL
            same_pool = [other for other in self.free_for(service) if self.pool_of[other] == self.pool_of[ip]]
            has_partner = any(other.version != ip.version for other in same_pool)
            went_to_user = any(ip in ips and ips & self.old[key] for key, ips in self.new.items())
            assert not has_partner or went_to_user
        self.seen["kept one family"] += bool(old & new and old - new)

    def check_choice(self, service, old, new, memory):
        free = self.free_for(service)
        single = service.policy is FamilyPolicy.SINGLE
        if single and not new:
            assert not any(ip.version == service.cluster_ips[0].version for ip in free)
        for ip in new - old:
            same_family = {other for other in free if other.version == ip.version}
            same_pool = {other for other in same_family if self.pool_of[other] == self.pool_of[ip]}
            others = same_family if single else same_pool
            lost = memory.lost.get(ip.version)
            if ip == lost:
                self.seen["undid a request" if memory.given_up else "returned"] += 1
                continue
            assert lost not in others
            assert ip not in self.requested or others <= self.requested
            self.seen["spared a request"] += any(other < ip for other in others & self.requested)
            last = next((held for held in old if held.version == 6), lost)
            if ip.version == 6 and last and last not in self.pool_of:
                assert host_part(last) not in map(host_part, same_pool - self.requested)
                self.seen["kept its host part"] += host_part(ip) == host_part(last)


@pytest.mark.parametrize("restricted", [False, True])
def test_ips_stay_return_and_obey_restrictions(restricted):
    seen = Counter()
    for seed in range(HISTORIES):
        history = History(seed, restricted=restricted)
        memories = {}
        for number in range(60):
            step = Step(history, seen)
            try:
                step.check(memories)
            except AssertionError as error:
                error.add_note(f"seed {seed}, step {number}: {history.ranges}, from {step.old} to {step.new}")
                raise
    assert seen["requested a host part"] > HISTORIES / 10
    if not restricted:
        for case in ("kept one family", "returned", "spared a request", "undid a request", "kept its host part"):
            assert seen[case] > HISTORIES / 10, case
