"""What the forwarding table waits for, and how much of it a change loads."""

from ipaddress import ip_address

from msgspec.structs import replace

from metallb_py.kernel.netfilter import ruleset
from speaker.decide.buckets import BucketSet
from speaker.steering.forwarding.loading.seeding import Seeding
from speaker.steering.forwarding.model.next_hops import Device, NextHops, Policy, RingHop
from speaker.steering.forwarding.rules import forward_rules
from tests.support.builders_speaker import MAC, VIP

PEER = bytes.fromhex("020000000002")
DEVICE = Device("eth0", MAC, ((2, "eth0"),))
GAINED, LOST = NextHops(BucketSet(1), None, RingHop(PEER, 2)), NextHops(BucketSet(2), PEER, RingHop(PEER, 2))


def policies(*next_hops, ip=VIP, **options):
    return {ip: Policy(((DEVICE, next_hops),), has_shares=True, **options)}


def test_only_buckets_with_older_connections_wait_for_conntrack():
    seeding, wanted = Seeding(), policies(GAINED, LOST)
    assert seeding.loadable(wanted, policies(NextHops(BucketSet(1), PEER)), {VIP: BucketSet(1)}) == policies(GAINED)
    seeding.now_recording(wanted)
    assert seeding.begin_reading() == {VIP: BucketSet(3)}
    seeding.end_reading()
    assert (seeding.loadable(wanted, {}, {}), seeding.begin_reading()) == (wanted, {})
    assert seeding.loadable(policies(GAINED, LOST, by_client=True), wanted, {}) == wanted


def test_conntrack_is_read_again_for_a_new_interface_whose_next_hops_do_not_wait():
    seeding = Seeding()
    before = policies(GAINED)
    seeding.now_recording(before)
    seeding.begin_reading()
    seeding.end_reading()
    second = Device("eth1", MAC, ((3, "eth1"),))
    wanted = {VIP: Policy(((DEVICE, (GAINED,)), (second, (GAINED,))), has_shares=True)}
    assert seeding.loadable(wanted, before, {}) == wanted
    seeding.now_recording(wanted)
    assert seeding.begin_reading() == {VIP: GAINED.buckets}
    seeding.end_reading()
    assert seeding.begin_reading() == {}


def test_conntrack_is_read_again_if_recording_stopped_meanwhile():
    seeding = Seeding()
    seeding.now_recording(policies(LOST))
    seeding.begin_reading()
    seeding.now_recording({})
    seeding.now_recording(policies(LOST))
    seeding.end_reading()
    assert seeding.begin_reading() == {VIP: BucketSet(2)}


def test_an_ip_is_recorded_for_as_long_as_the_sets_and_its_interface_exist():
    seeding, other = Seeding(), policies(LOST, ip=VIP + 1)
    seeding.now_recording(policies(LOST))
    assert seeding.to_record(other).keys() == {VIP, VIP + 1}
    assert seeding.to_record({VIP + 1: Policy(((replace(DEVICE, name="eth1"), (LOST,)),))}).keys() == {VIP + 1}
    assert not seeding.to_record({})


def test_each_further_placement_costs_one_rule_and_only_its_map_is_filled():
    def rules(count):
        return forward_rules.render({VIP + n: policies(NextHops(BucketSet(n + 1), PEER))[VIP] for n in range(count)})

    listing = "".join(f"\tmap {name} {{\n" for name in rules(149).maps)
    first, last = (
        ruleset.script(forward_rules.KIND, ruleset.Outline(), rules(1)),
        ruleset.script(forward_rules.KIND, ruleset.parse(listing), rules(150)),
    )
    assert last.count("add rule") == first.count("add rule") + 149
    assert (last.count("add element"), last.count("flush map")) == (first.count("add element"), 0)


def test_a_listing_names_the_ips_and_the_neighbors_for_the_next_speaker():
    mac = bytes.fromhex("020000000007")
    rules = forward_rules.render(
        policies(NextHops(BucketSet(1), PEER, RingHop(mac, 2)), nodes=frozenset({ip_address("192.0.2.3")}))
    )
    assert forward_rules.addresses_in("\n".join(rule for chain in rules.chains.values() for rule in chain)) == {VIP, PEER, mac}
