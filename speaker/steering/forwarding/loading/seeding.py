"""Tracks which connections have been copied from conntrack into nftables, and so which rules are safe to load. Pure.

Forwarding rules keep a packet on this node only if its connection is in an nftables set. The rules add each new connection
themselves, but the older ones must be copied there from conntrack, which is called *seeding*.
Example: an IP moves away from this node, which has had connection X for an hour. Forwarding at once would send X away.

So each hash bucket in which this node may have connections (`Policy.inside`) goes through three states:

    unseeded   the rules record new connections, but lack the older ones
    reading    those are being copied from conntrack, which takes seconds on a busy node
    seeded     the rules recognise all

Until it is seeded, the bucket keeps its previous next hops, or the rules would forward this node's own older connections.
No other bucket waits, so seeding does not delay a failover.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache

from msgspec.structs import replace

from config.model import IPAddress
from speaker.decide.buckets import ALL, NONE, BucketSet
from speaker.steering.forwarding.model.next_hops import NextHops, Policies, Policy, interned, with_own_connections


@dataclass(slots=True)
class _Buckets:
    """The progress of copying one IP's connections from conntrack into nftables, by hash bucket."""

    policy: Policy
    """The last requested policy. Its buckets `inside` that are neither `reading` nor `seeded` are unseeded."""
    reading: BucketSet = NONE
    seeded: BucketSet = NONE
    incomplete: BucketSet = NONE
    """The buckets that were in use before the rules recorded on one of the policy's interfaces, and must be read again.

    Their next hops do not wait for that, or this node would reset the other nodes' connections on that interface meanwhile.
    """

    @property
    def not_seeded(self) -> BucketSet:
        return self.policy.inside - self.seeded


class Seeding:
    """Tracks, by IP and hash bucket, which connections have been copied from conntrack into the nftables sets.

    to_record() and loadable() say what to load. The other methods record what the loader has done.
    `requested` are the policies that the forwarder wants loaded: each IP's next hops.
    """

    def __init__(self) -> None:
        self.recorded: Policies = {}
        """The IPs whose connections the rules record."""
        self._by_ip: dict[IPAddress, _Buckets] = {}

    def to_record(self, requested: Policies) -> Policies:
        """Return the IPs whose connections the rules must record in the nftables sets.

        Recording also removes a connection from the sets when it ends. Example: ip1 and ip2 are recorded on eth0, and ip1
        needs no forwarding any more. It stays recorded for as long as ip2 keeps the sets in use there.
        """
        needed = with_own_connections(requested)
        devices_in_use = {device for policy in set(needed.values()) for device in policy.devices}
        ended = {policy for policy in set(self.recorded.values()) if not devices_in_use.issuperset(policy.devices)}
        kept = {ip: policy for ip, policy in self.recorded.items() if policy not in ended} if ended else dict(self.recorded)
        return kept | needed

    def loadable(self, requested: Policies, in_effect: Policies, fresh: Mapping[IPAddress, BucketSet]) -> Policies:
        """Return the part of the requested policies that can be loaded without resetting connections not yet in the sets.

        `in_effect` is what is loaded now. The `fresh` buckets have no older connections, and need no seeding.
        """
        loadable = dict(requested)
        for ip, policy in with_own_connections(requested).items():
            buckets = self._progress_with(ip, policy)
            waiting = buckets.not_seeded - fresh.get(ip, NONE)
            if waiting:
                loadable[ip] = _postponed(waiting, policy, in_effect.get(ip))
        return loadable

    def now_recording(self, requested: Policies) -> None:
        """Note that the loaded rules now add these policies' new connections to the nftables sets."""
        self._by_ip = {ip: self._progress_with(ip, policy) for ip, policy in with_own_connections(requested).items()}
        self.recorded = self.to_record(requested)

    def begin_reading(self) -> dict[IPAddress, BucketSet]:
        """Return the hash buckets whose connections have yet to be copied from conntrack, and mark them as in progress."""
        for buckets in self._by_ip.values():
            buckets.reading = buckets.not_seeded | buckets.incomplete
        return {ip: buckets.reading for ip, buckets in self._by_ip.items() if buckets.reading}

    def end_reading(self) -> None:
        """Mark the copy in progress as complete: its connections from conntrack are now in the nftables sets."""
        for buckets in self._by_ip.values():
            buckets.seeded |= buckets.reading
            buckets.incomplete -= buckets.reading
            buckets.reading = NONE

    def _progress_with(self, ip: IPAddress, policy: Policy) -> _Buckets:
        """Return how far an IP's connections count as copied from conntrack once a new policy applies.

        Example: the buckets 1 and 2 are seeded, and the new policy has 2 and 3 `inside`. Only 2 then counts as seeded.
        """
        before = self._by_ip.get(ip)
        if before is not None and before.policy is policy:
            return before
        if before is None or before.policy.by_client != policy.by_client:  # Another hash moves connections to other buckets.
            return _Buckets(policy)
        inside = policy.inside
        seeded = before.seeded & inside
        if policy.interfaces - before.policy.interfaces:  # The connections that have arrived there were not recorded.
            return _Buckets(policy, NONE, seeded, incomplete=seeded)
        return _Buckets(policy, before.reading & inside, seeded, before.incomplete & inside)


@lru_cache(maxsize=16)
def _postponed(waiting: BucketSet, requested: Policy, previous: Policy | None) -> Policy:
    """Return the requested forwarding policy, but with the previous next hops for the `waiting` hash buckets.

    Example: all buckets are to be forwarded to b, but 0 to 127 are waiting, and had no next hop before. Then only 128 to 255
    go to b.
    """
    if previous is None:
        previous = replace(requested, next_hops_by_device=())
    previous_hops = dict(previous.next_hops_by_device)
    if requested.by_client != previous.by_client:  # The buckets of the two have nothing in common, so all wait.
        unchanged = tuple((device, previous_hops.get(device, ())) for device in requested.devices)
        return interned(replace(previous, next_hops_by_device=unchanged))
    mixed = []
    for device, requested_hops in requested.next_hops_by_device:
        new = _only(ALL - waiting, requested_hops)
        old = _only(waiting, previous_hops.get(device, ()))
        mixed.append((device, new + old))
    return interned(replace(requested, next_hops_by_device=tuple(mixed)))


def _only(buckets: BucketSet, on_device: tuple[NextHops, ...]) -> tuple[NextHops, ...]:
    """Return an interface's next hops, restricted to these hash buckets."""
    overlapping = (next_hops for next_hops in on_device if next_hops.buckets & buckets)
    return tuple(replace(next_hops, buckets=next_hops.buckets & buckets) for next_hops in overlapping)
