"""Measures in virtual time how long it takes until all members know of a crash."""

from __future__ import annotations

import random

from memberlist.effects import Left
from tests.simulation.memberlist.profiles import configure, pace_s, rest_after_s
from tests.support.memberlist.ring import Ring


def detection_times_s(profile: str, size: int, crashes: int, seed: int) -> list[float]:
    """Crash one member after another, each on its own; return when the last survivor reported each."""
    chance = random.Random(seed)  # noqa: S311  (repeatable on purpose)
    ring = Ring(size, seed=seed, checked=False, recorded=False, configure=configure(profile))
    for name in ring.nodes:
        if name != "n1":
            ring.join(name, "n1")
    pace = pace_s(profile)
    assert ring.run_until(lambda: _is_whole(ring), within_s=300), "the ring never became whole"
    ring.run((2.0 + chance.random()) * pace**0.5 + rest_after_s(profile))
    times_s = []
    for _ in range(crashes):
        victim = chance.choice(sorted(ring.nodes))
        times_s.append(_crash(ring, victim))
        ring.restart(victim)
        ring.join(victim, chance.choice(sorted(ring.nodes.keys() - {victim})))
        assert ring.run_until(lambda: _is_whole(ring), within_s=300), f"{victim} never returned"
        ring.run((8 + 3 * chance.random()) * pace + rest_after_s(profile))  # Until everybody is healthy and rests again.
    return times_s


def _is_whole(ring: Ring) -> bool:
    return all(len(node.core.members.usable()) == len(ring.nodes) for node in ring.living())


def _crash(ring: Ring, victim: str) -> float:
    for node in ring.nodes.values():
        node.log.clear()
    died_at = ring.kill(victim)
    survivors = ring.living()
    known_to_all = ring.run_until(lambda: all(node.heard(Left, victim) for node in survivors), within_s=600)
    assert known_to_all, f"the crash of {victim} never became known to all"
    return max(node.heard(Left, victim)[0] for node in survivors) - died_at
