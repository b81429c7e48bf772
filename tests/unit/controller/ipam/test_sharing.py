from __future__ import annotations

import weakref

import pytest
from hypothesis import given
from hypothesis import strategies as st

from config.model import PoolName, ServiceKey
from controller.decide.ipam.ledger import Ledger, Usage
from controller.decide.sharing import Sharing, conflict
from tests.support.builders import a_config, a_pool, a_use, addresses

A, B, C = ServiceKey("ns/a"), ServiceKey("ns/b"), ServiceKey("other/c")
DEFAULT = PoolName("default")
(ADDRESS,) = addresses("10.0.0.1")


@pytest.mark.parametrize(
    ("mine", "theirs", "said"),
    [
        (a_use("k", ports="TCP/80"), a_use("k", ports="TCP/443"), ""),
        (a_use("k", ports="TCP/53"), a_use("k", ports="UDP/53"), ""),
        (a_use("k", "a=b", "TCP/80"), a_use("k", "a=b", "TCP/81"), ""),
        (a_use("k", ports="TCP/80"), a_use("k", ports="TCP/80 TCP/443"), 'port TCP/80 is already in use on "10.0.0.1" by ns/b'),
        (a_use(""), a_use("k"), "10.0.0.1: the Service has no sharing key"),
        (a_use("k"), a_use(""), "10.0.0.1: the other Service has no sharing key"),
        (a_use(""), a_use(""), "10.0.0.1: the Service has no sharing key"),
        (a_use("k"), a_use("l", ports="TCP/443"), "the sharing keys differ"),
        (a_use("k", "a=b"), a_use("k", "", "TCP/443"), "same externalTrafficPolicy"),
        (a_use("k", "a=b"), a_use("k", "a=c", "TCP/443"), "same selector"),
    ],
)
def test_two_services_share_if_keys_and_backends_are_equal_and_ports_differ(mine: Sharing, theirs: Sharing, said: str) -> None:
    found = conflict(A, mine, ADDRESS, [(B, theirs)])
    assert (said in str(found)) if said else found is None


def test_conflict_lists_the_other_users_in_order() -> None:
    found = conflict(B, a_use("l"), ADDRESS, [(C, a_use("k", ports="TCP/1")), (B, a_use("k")), (A, a_use("k", ports="TCP/2"))])
    assert str(found).startswith('can\'t change sharing key for "ns/b", address also in use by ns/a, other/c (')


def a_ledger(ranges: str = "10.0.0.8/31,10.0.0.0/31") -> Ledger:
    return Ledger(a_config(a_pool("default", ranges)))


def claim(ledger: Ledger, key: str, address: str, sharing: Sharing) -> None:
    ledger.claim(ServiceKey(key), addresses(address), sharing)
    ledger.check_invariants()


def test_a_sharer_gets_the_first_address_that_is_free_or_can_be_shared() -> None:
    ledger = a_ledger()
    claim(ledger, "ns/a", "10.0.0.8", a_use("k", ports="TCP/80"))
    assert ledger.lowest(DEFAULT, 4, a_use("k", ports="TCP/81")) == addresses("10.0.0.8")[0]
    assert ledger.lowest(DEFAULT, 4, a_use("k", ports="TCP/80")) == addresses("10.0.0.9")[0]
    assert ledger.lowest(DEFAULT, 4, a_use("l", ports="TCP/81")) == addresses("10.0.0.9")[0]
    assert ledger.lowest(DEFAULT, 4) == addresses("10.0.0.9")[0]
    claim(ledger, "ns/b", "10.0.0.0", a_use("k", ports="TCP/80"))
    claim(ledger, "ns/c", "10.0.0.8", a_use("k", ports="TCP/81"))
    assert ledger.lowest(DEFAULT, 4, a_use("k", ports="TCP/81")) == addresses("10.0.0.9")[0], "a free one that comes before"
    claim(ledger, "ns/d", "10.0.0.9", a_use(""))
    assert ledger.lowest(DEFAULT, 4, a_use("k", ports="TCP/81")) == addresses("10.0.0.0")[0], "before the free one that is left"


def test_a_shared_address_counts_once_until_its_last_user_leaves() -> None:
    ledger = a_ledger()
    claim(ledger, "ns/a", "10.0.0.8", a_use("k", ports="TCP/80"))
    claim(ledger, "ns/b", "10.0.0.8", a_use("k", ports="TCP/81"))
    assert ledger.usage(DEFAULT, 4) == Usage(4, 1)
    ledger.release(A)
    ledger.check_invariants()
    assert ledger.usage(DEFAULT, 4) == Usage(4, 1)
    assert ledger.lowest(DEFAULT, 4, a_use("k", ports="TCP/80")) == addresses("10.0.0.8")[0], "the port is free again"
    ledger.release(B)
    ledger.check_invariants()
    assert ledger.usage(DEFAULT, 4) == Usage(4, 0)


def test_only_a_sole_user_can_change_its_sharing() -> None:
    ledger = a_ledger()
    claim(ledger, "ns/a", "10.0.0.8", a_use("k"))
    claim(ledger, "ns/a", "10.0.0.8", a_use("l", "a=b"))
    claim(ledger, "ns/b", "10.0.0.8", a_use("l", "a=b", "TCP/81"))
    assert ledger.conflict(A, addresses("10.0.0.8"), a_use("k", "a=b")) is not None
    assert ledger.conflict(A, addresses("10.0.0.8"), a_use("l")) is not None
    claim(ledger, "ns/a", "10.0.0.8", a_use("l", "a=b", "TCP/82"))
    assert ledger.lowest(DEFAULT, 4, a_use("l", "a=b", "TCP/80")) == addresses("10.0.0.8")[0]


def test_a_port_given_up_on_a_shared_address_counts_as_freed() -> None:
    ledger = a_ledger()
    claim(ledger, "ns/a", "10.0.0.8", a_use("k", ports="TCP/80"))
    claim(ledger, "ns/b", "10.0.0.8", a_use("k", ports="TCP/81"))
    assert not ledger.changes.affect_all_waiting
    claim(ledger, "ns/a", "10.0.0.8", a_use("k", ports="TCP/82"))
    assert ledger.changes.affect_all_waiting


def test_shared_ip_outside_pools_is_not_auto_assigned() -> None:
    ledger = a_ledger()
    claim(ledger, "ns/a", "192.0.2.1", a_use("k", ports="TCP/80"))
    claim(ledger, "ns/b", "192.0.2.1", a_use("k", ports="TCP/81"))
    assert ledger.lowest(DEFAULT, 4, a_use("k", ports="TCP/82")) == addresses("10.0.0.8")[0]
    ledger.release(A)
    ledger.check_invariants()


SHARINGS = st.builds(
    Sharing,
    key=st.sampled_from(["k", "k", "k", "l"]),
    backend=st.sampled_from("aaaabcdef"),
    ports=st.frozensets(st.tuples(st.just("TCP"), st.integers(1, 40)), max_size=2),
    different_pods=st.sampled_from([True, True, True, False]),
)


@given(st.lists(st.tuples(st.integers(0, 12), st.none() | SHARINGS, st.integers(0, 12)), min_size=20, max_size=60))
def test_the_index_of_a_shared_ip_finds_the_same_conflicts_as_asking_every_user(steps) -> None:
    ledger = a_ledger()
    users: dict[ServiceKey, Sharing] = {}
    for number, sharing, ignored_number in steps:
        key, ignored = ServiceKey(f"ns/{number}"), ServiceKey(f"ns/{ignored_number}")
        if sharing is None:
            ledger.release(key)
            users.pop(key, None)
            continue
        others = [user for user in users.items() if user[0] != ignored]
        assert ledger.conflict(key, (ADDRESS,), sharing, ignoring=ignored) == conflict(key, sharing, ADDRESS, others)
        if conflict(key, sharing, ADDRESS, users.items()) is None:
            claim(ledger, key, str(ADDRESS), sharing)
            users[key] = sharing


def test_a_conflict_names_twenty_users() -> None:
    users = [(ServiceKey(f"ns/{number:02}"), a_use("k", ports=f"TCP/{number}")) for number in range(1, 26)]
    assert "ns/19, ns/20 and 5 more (" in str(conflict(A, a_use("l"), ADDRESS, users))


def test_the_search_for_a_shareable_ip_keeps_no_ports_of_a_service_that_is_gone() -> None:
    ledger = a_ledger()
    claim(ledger, "ns/a", "10.0.0.8", a_use("k", ports="TCP/80"))
    sharing = a_use("k", ports="TCP/80 TCP/81")
    ledger.lowest(DEFAULT, 4, sharing)
    reference = weakref.ref(sharing)
    del sharing
    assert reference() is None
