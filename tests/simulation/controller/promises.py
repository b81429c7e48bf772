"""A black-box check of the allocation guarantees, based only on what users see in the API.

tests/simulation/controller/addresses.py reports every change of a Service, and who made it, to Reference.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

import msgspec

from config.transfer import HAND_OVER_TO, HANDOVER, TAKE_OVER_FROM
from controller.observe import ALLOCATED_FROM_POOL

NAMES: Final = ("a", "b", "c", "d")
"""The Services that users may make."""
ONLY_ASKED: Final = "10.0.1.0"
"""The only IP of pool q, which is assigned only on request."""


class Seen(NamedTuple):
    """The fields of a Service that the guarantees concern."""

    uid: str
    wanted: bool
    addresses: frozenset[str]
    asked: str
    pool: str
    sharing: str
    ports: frozenset[int]
    from_pool: str | None
    hands_to: str
    takes_from: str
    part: str

    def with_same_user(self, other: Seen) -> bool:
        return self._replace(addresses=other.addresses, from_pool=other.from_pool, part=other.part) == other

    def gives_to(self, name: str) -> bool:
        """Whether its status says that its IP is being transferred to this Service."""
        return self.part in {f"gives default/{name}", f"leaves default/{name}"}

    def may_share(self, other: Seen) -> bool:
        return bool(self.sharing) and self.sharing == other.sharing and not self.ports & other.ports


class Reference:
    """Checks that a Service's IP changes only for a cause, and that two Services show one IP only if they may share it.

    A cause is a user's change since the IP was assigned: to the Service, to a Service that then may not share with it, or to
    the pools. The exception is a transfer: both Services may show the IP, and the source then loses it. Their users must have
    named each other. In a steady state every Service has an IP that it may have, unless none is available.
    """

    def __init__(self) -> None:
        self.shown: dict[str, Seen] = {}
        self.reach: frozenset[str] = frozenset()
        self.by_itself: set[str] = set()
        self.by_others: set[str] = set()
        self.pools_moved = False
        self.handovers = 0
        self.former: dict[str, list[Seen]] = {}
        """Earlier specs of each Service; the controller may still act on one, and correct that only afterwards."""

    def _agreed(self, source: str, target: str) -> bool:
        """Whether the users of both Services requested this transfer, now or when the controller observed them."""
        sources, targets = ((*self.former.get(one, ()), self.shown[one]) for one in (source, target))
        return any(one.hands_to == target for one in sources) and any(one.takes_from == source for one in targets)

    def _handed(self, name: str, before: Seen, now: Seen) -> bool:
        """Whether a Service's IPs changed because it was the source or target of a transfer."""
        gave = any(before.gives_to(other) and before.addresses <= one.addresses for other, one in self.shown.items())
        source = now.part.removeprefix("took default/")
        takes = source != now.part and source in self.shown and self.shown[source].gives_to(name)
        return gave or (takes and now.addresses <= self.shown[source].addresses and self._agreed(source, name))

    def happened(self, name: str, now: Seen | None, *, ours: bool) -> None:
        before = self.shown.get(name)
        if not ours:
            self.by_others.update(other for other, one in self.shown.items() if one.gives_to(name))
        if now is None:
            self.shown.pop(name, None)
            self.by_itself.discard(name)
            self.by_others.discard(name)
            self.former.pop(name, None)
            return
        if ours:
            assert before is not None, f"{name}: written before it was there"
            assert before.with_same_user(now), f"{name}: the controller changed what only users change"
            caused = self.pools_moved or name in self.by_itself or name in self.by_others or self._handed(name, before, now)
            assert caused or not before.addresses or now.addresses == before.addresses, f"{name} lost {set(before.addresses)}"
            for other, _ in self._clashes(now, now.addresses - before.addresses):
                shared = any(now.may_share(one) for one in self.former.get(other, ()))
                shared |= self.shown[other].gives_to(name) and self._agreed(other, name)
                assert shared, f"{name} got {set(now.addresses)} beside {other}"
                self.by_others |= {name, other}
            self.handovers += now.part.startswith("took") and now.part != before.part
            self.former.pop(name, None)  # It was written on top of what its user had last said.
            if now.addresses:
                self.by_itself.discard(name)
        else:
            self.by_itself.add(name)
            if before is not None:
                self.former.setdefault(name, []).append(before)
            self.by_others.update(other for other, _ in self._clashes(now, now.addresses))
        self.shown[name] = now

    def pools_changed(self, reach: frozenset[str]) -> None:
        self.reach = reach
        self.pools_moved = True  # Until everything is at rest: the controller may hear of it late.

    def at_rest(self) -> None:
        within = {"p": self.reach, "q": frozenset({ONLY_ASKED}), "": self.reach | {ONLY_ASKED}}
        for name, one in self.shown.items():
            others = [seen for other, seen in self.shown.items() if other != name and not one.may_share(seen)]
            taken = {address for other in others for address in other.addresses}
            may_keep = within[one.pool] & ({one.asked} if one.asked else within[one.pool]) if one.wanted else frozenset()
            may_get = may_keep if one.asked or one.pool else may_keep & self.reach  # q is for those who ask.
            assert one.addresses <= may_keep - taken, f"{name} shows {set(one.addresses)} and may keep {may_keep - taken}"
            assert one.addresses or not may_get - taken, f"{name} could have {may_get - taken}"
            expected = "q" if one.addresses == {ONLY_ASKED} else "p" if one.addresses else None
            assert one.from_pool == expected, (name, one)
            assert not any(one.gives_to(other) for other in NAMES), f"{name} has not finished its handover"
        self.by_itself.clear()
        self.by_others.clear()
        self.pools_moved = False
        self.former.clear()

    def _clashes(self, one: Seen, addresses: frozenset[str]) -> Iterator[tuple[str, Seen]]:
        return ((name, other) for name, other in self.shown.items() if addresses & other.addresses and not one.may_share(other))


def seen(body: bytes) -> Seen:
    """A Service as the API server has it."""
    document = msgspec.json.decode(body)
    metadata, spec = document["metadata"], document["spec"]
    notes = metadata.get("annotations") or {}
    return Seen(
        metadata["uid"],
        spec["type"] == "LoadBalancer",
        frozenset(entry["ip"] for entry in document["status"]["loadBalancer"].get("ingress") or ()),
        notes.get("metallb.io/loadBalancerIPs", ""),
        notes.get("metallb.io/address-pool", ""),
        notes.get("metallb.io/allow-shared-ip", ""),
        frozenset(port["port"] for port in spec["ports"]),
        notes.get(ALLOCATED_FROM_POOL),
        notes.get(HAND_OVER_TO, ""),
        notes.get(TAKE_OVER_FROM, ""),
        notes.get(HANDOVER, ""),
    )
