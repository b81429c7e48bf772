"""Code written for an earlier release keeps working with the old names."""

import random
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import pytest

from memberlist import PROFILES, Profile, configured, lan, local, pace, wan
from memberlist.awareness import Awareness
from memberlist.config import hearsay_patience_s
from memberlist.core import Core
from memberlist.judge import Judge
from memberlist.keying import Keying
from memberlist.lag import LagGuard
from memberlist.measures import NOTHING, Measures
from memberlist.messages import Alive, Suspect
from memberlist.probe import Prober, Rotation, pick
from memberlist.profiles import slower

SYNCHRONIZED = Measures(in_company=True)


def test_the_old_modules_can_be_the_first_import_of_a_program() -> None:
    program = "import memberlist.chance, memberlist.judge, memberlist.measures, memberlist.pace; memberlist.chance.Chance"
    subprocess.run([sys.executable, "-c", program], cwd=Path(__file__).parents[3], check=True)


@pytest.mark.parametrize("preset", [lan, wan, local, lambda *args, **settings: configured("fast", *args, **settings)])
def test_config_accepts_the_measures_alias(preset) -> None:
    config = preset("a", "192.0.2.1", measures=SYNCHRONIZED)
    assert config.measures is config.extensions is SYNCHRONIZED
    assert config.measures.in_company is config.extensions.sync_probes is True


def test_dataclasses_replace_takes_the_old_fields() -> None:
    assert replace(NOTHING, in_company=True) == SYNCHRONIZED != NOTHING
    assert replace(lan("a", "192.0.2.1"), measures=SYNCHRONIZED).extensions is SYNCHRONIZED
    assert replace(PROFILES["fast"], measures=NOTHING).measures is NOTHING
    assert Profile("own", 1.0, 0.5, 4, 0.2, measures=SYNCHRONIZED).applied(lan("a", "192.0.2.1")).measures is SYNCHRONIZED


def test_old_function_names_work() -> None:
    assert hearsay_patience_s(configured("fast", "a", "192.0.2.1")) == 0.2
    assert pace.in_effect("fast", foreign="go", lossy=False)[0] == pace.CAREFUL


def test_the_parts_of_the_core_take_the_old_keywords() -> None:
    config, chance = lan("a", "192.0.2.1"), random.Random(1)  # noqa: S311  (repeatable)
    members = Core(config, 7946, keyring=None, chance=chance, nonces=lambda: bytes(12)).members
    members.alive(Alive(1, "b", bytes([192, 0, 2, 2]), 7946, b"", config.versions), 0.0)
    other = members.get("b")
    Prober(config, members, Awareness(8), chance=chance, lag=LagGuard())
    Rotation(members, chance=chance)
    assert pick(chance=chance, members=members, count=1, wanted=lambda one: one is other) == [other]
    assert Keying(None, members).deaf(None, other, 0.0) is False
    members.suspect(Suspect(1, "b", "a"), 0.0)
    assert Judge(config, members, LagGuard()).wake_at() == 4.0


def test_a_request_for_patience_is_published_at_once_by_default() -> None:
    config = configured("fast", "a", "192.0.2.1")
    members = Core(config, 7946, keyring=None, rng=random.Random(1), nonces=lambda: bytes(12)).members  # noqa: S311  (repeatable)
    members.ask_patience(asks=True)
    assert members.own.incarnation == 2


def test_slower_takes_the_keywords_of_every_release() -> None:
    assert slower(one="ring", other="balanced") == "balanced"
    assert slower("compat", other="balanced") == "compat"
    assert slower(first="ring", second="balanced") == "balanced"
