"""IPs with the same next hops share their rules, so that nft has little to do for each."""

from ipaddress import ip_address

from msgspec.structs import replace

from speaker.decide.buckets import ALL, BucketSet
from speaker.steering.forwarding.model.next_hops import Device, NextHops, Policy
from speaker.steering.forwarding.rules import forward_rules
from tests.support.builders_speaker import MAC

FIRST_IP = ip_address("198.51.100.1")
ODD_IP = ip_address("203.0.113.1")
NEIGHBORS = (b"node b", b"node c")
ETH0 = Device("eth0", MAC, ((2, "eth0"),))


def sharing(first_buckets):
    routes = (NextHops(first_buckets, NEIGHBORS[0]), NextHops(ALL - first_buckets, NEIGHBORS[1]))
    return Policy(((ETH0, routes),), has_shares=True)


def rules_for(count):
    usual = sharing(BucketSet(0b11))
    policies = {FIRST_IP + number: usual for number in range(count)}
    policies[ODD_IP] = sharing(BucketSet(0b1))
    policies[ODD_IP + 1] = replace(usual, by_client=True)
    ruleset = forward_rules.render(policies)
    return [rule for rules in ruleset.chains.values() for rule in rules]


def test_the_number_of_rules_does_not_grow_with_the_ips():
    assert len(rules_for(200)) == len(rules_for(2))


def test_the_most_numerous_ips_are_listed_once_where_the_next_speaker_finds_them():
    listing = "\n".join(rules_for(200))
    assert listing.count(str(FIRST_IP + 150)) == 1
    assert forward_rules.addresses_in(listing) >= {FIRST_IP + number for number in range(200)}


def test_the_rules_beside_inherited_ones_replace_none_of_their_chains():
    policy = sharing(BucketSet(0b11))
    inherited = forward_rules.render({FIRST_IP: policy}, recorded={FIRST_IP: policy})
    added = forward_rules.render_beside_inherited({ODD_IP: policy})
    assert added.chains
    assert added.chains.keys().isdisjoint(inherited.chains)
