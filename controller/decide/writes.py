"""Tracks each Service's last known state in the API server, its desired state, and the writes in flight.

The cache lags behind our writes: responses get lost, watch events arrive late, and other clients write too.
controller/decide/plan.py uses this module to know which state to assume and what to write next.

Guarantee: an IP is written to its new user only after it is gone from the old user's status, or after the old user
records a transfer to the new one. Otherwise no reader sees an IP on two Services that may not share it.

Pure; resource versions are compared as numbers.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping

import msgspec

from config.model import IPAddress, ServiceKey
from config.transfer import TransferRole
from controller.decide.decision import Decision
from controller.decide.reason import ServiceEvent
from controller.decide.world import Recorded, Service


class Write(msgspec.Struct, frozen=True, kw_only=True):
    """A status update based on one resourceVersion of a Service, and the Events to emit afterwards.

    `reverts` marks a write that puts back IPs that another client overwrote, or clears those that it gave a deleted Service.
    """

    service: ServiceKey
    uid: str
    version: str
    before: Recorded
    after: Recorded
    events_after_write: tuple[ServiceEvent, ...] = ()
    reverts: bool = False


class _Desired(msgspec.Struct):
    """The desired state `after`, decided while the API server had `base`."""

    uid: str
    base: Recorded
    after: Recorded
    events_after_write: tuple[ServiceEvent, ...]
    reverts: bool


class _Confirmed(msgspec.Struct, frozen=True):
    """A write that succeeded as `version`, based on `base`, but that the watch has not shown yet."""

    uid: str
    base: str
    version: str
    recorded: Recorded

    def is_newer_than(self, service: Service) -> bool:
        """Return whether this write is newer than the cached Service."""
        if self.version.isdecimal() and service.version.isdecimal():
            later = int(self.version) > int(service.version)
        else:
            later = service.version == self.base  # The cache still has the version from before the write.
        return later and self.uid == service.uid


def is_later(version: str, known: str) -> bool:
    """Return whether a resourceVersion is later than another one of the same object.

    Versions are comparable integers (KEP-5504; every API server so far has used integers). If they are not, any different
    version counts as later.
    """
    if version.isdecimal() and known.isdecimal():
        return int(version) > int(known)
    return version != known


class Writes:
    """Desired states and unconfirmed writes, by Service. `services` is the planner's cache.

    `_sent` has the writes with an unknown result: they may have been applied, or may still be. `_visible` has the IPs that
    the API server has, or may have, for a Service; `_owned` has those that the plan gave it, free of conflicts. Invariant:
    `_leaving` has, by IP, the Services for which it is visible but not owned.
    """

    def __init__(self, services: Mapping[ServiceKey, Service]) -> None:
        self._services = services
        self._desired: dict[ServiceKey, _Desired] = {}
        self._confirmed: dict[ServiceKey, _Confirmed] = {}
        self._sent: dict[ServiceKey, list[Write]] = {}
        self._visible: dict[ServiceKey, tuple[IPAddress, ...]] = {}
        self._leaving: dict[IPAddress, set[ServiceKey]] = {}
        self._owned: dict[ServiceKey, tuple[IPAddress, ...]] = {}
        self._cleared: set[IPAddress] = set()

    def known(self, service: Service) -> tuple[str, Recorded]:
        """Return the latest known version of the Service, and what is recorded in that version."""
        confirmed = self._confirmed.get(service.key)
        if confirmed is not None and confirmed.is_newer_than(service):
            return confirmed.version, confirmed.recorded
        return service.version, service.recorded

    def assumed(self, service: Service) -> Recorded:
        """Return the Service's state as if our write succeeded; drop the desired state if another client overrode it."""
        _, current = self.known(service)
        desired = self._desired.get(service.key)
        if desired is None:
            return current
        if desired.uid == service.uid and current != desired.after:
            if current != desired.base and self._was_sent(service.key, current):
                desired.base = current  # Our own write, seen before its response arrived.
            if current == desired.base:
                return desired.after
        del self._desired[service.key]
        return current

    def _was_sent(self, key: ServiceKey, recorded: Recorded) -> bool:
        return any(write.after == recorded for write in self._sent.get(key, ()))

    def set_desired(self, service: Service, decision: Decision, owns: tuple[IPAddress, ...]) -> None:
        """Set the desired state of a Service. An unchanged desired state keeps its Events.

        `owns` are the IPs that belong to the Service: fewer than in the decision once it has transferred them.
        """
        self._set_ips(service.key, visible=self._visible.get(service.key, ()), owned=owns)
        recorded = decision.desired
        if recorded != self.assumed(service):
            _, current = self.known(service)
            self._desired.pop(service.key, None)
            if recorded != current:
                ingress_differs = current.addresses != recorded.addresses or current.plain != recorded.plain
                got_ips_back = service.deleted and current.condition is None  # Our first write removed the condition.
                reverts = (decision.reverts or got_ips_back) and ingress_differs
                self._desired[service.key] = _Desired(service.uid, current, recorded, decision.events_after_write, reverts)

    def observed(self, service: Service) -> None:
        """Drop the writes that this version of the Service makes obsolete. Call assumed() with it first."""
        key = service.key
        confirmed = self._confirmed.get(key)
        if confirmed is not None and not confirmed.is_newer_than(service):
            del self._confirmed[key]
        if key in self._sent:
            # A write on an older version than this one has been applied by now, or will be rejected.
            same_service = (write for write in self._sent[key] if write.uid == service.uid)
            self._keep_sent(key, (write for write in same_service if write.version == service.version))
        self._update_visible(key, service)

    def forget(self, key: ServiceKey) -> None:
        """Forget a Service that was deleted, or is not ours."""
        self._desired.pop(key, None)
        self._confirmed.pop(key, None)
        self._sent.pop(key, None)
        self._set_ips(key, visible=(), owned=())

    def pending(self, key: ServiceKey) -> Write | None:
        """Return the next write for a Service; None if there is none, or if another Service must be written first."""
        service = self._services.get(key)
        desired = self._desired.get(key)
        if service is None or desired is None:
            return None
        version, before = self.known(service)
        if desired.after == before:
            return None
        write = Write(
            service=service.key,
            uid=service.uid,
            version=version,
            before=before,
            after=desired.after,
            events_after_write=desired.events_after_write,
            reverts=desired.reverts,
        )
        if not self.is_blocked(key):
            return write
        if set(before.addresses) <= set(desired.after.addresses):
            return None
        # Release the IPs that it loses now, or two Services that swap IPs would wait for each other.
        staying = tuple(address for address in before.addresses if address in desired.after.addresses)
        pool = before.pool if staying else None
        after = Recorded(staying, pool, transfer_state=before.transfer_state, restricted_pool=before.restricted_pool)
        return Write(service=service.key, uid=service.uid, version=version, before=before, after=after)

    def is_blocked(self, key: ServiceKey) -> bool:
        """Return whether another Service still has, or may have, an address that it must give up for this one."""
        desired = self._desired.get(key)
        if desired is None:
            return False
        for address in desired.after.addresses:
            for former_user in self._leaving.get(address, ()):
                if former_user != key and not self._transfers_to(former_user, key):
                    return True
        return False

    def _transfers_to(self, source: ServiceKey, target: ServiceKey) -> bool:
        """Return whether the source records a transfer to the target; then both may show the IP."""
        _, current = self.known(self._services[source])
        state = current.transfer_state
        return state is not None and state.role is not TransferRole.TOOK and state.other == target

    def is_unresolved(self, key: ServiceKey) -> bool:
        """Return whether a write of the Service was sent whose result is unknown."""
        return key in self._sent

    def sent(self, write: Write) -> None:
        """Record that a write is in flight, so the API server may have applied it."""
        service = self._services.get(write.service)
        if service is None or service.uid != write.uid:
            return
        self._sent.setdefault(write.service, []).append(write)
        self._update_visible(write.service, service)

    def written(self, write: Write, version: str) -> None:
        """Record that a write succeeded with this resourceVersion."""
        key = write.service
        service = self._services.get(key)
        if service is None or write.uid != service.uid:
            return
        self._sent.pop(key, None)  # The server now rejects any other write based on the same version.
        confirmed = _Confirmed(write.uid, write.version, version, write.after)
        if confirmed.is_newer_than(service):
            self._confirmed[key] = confirmed
        _, current = self.known(service)
        desired = self._desired.get(key)
        if desired is not None and current == write.after:
            desired.base = current
            if desired.after == current:
                del self._desired[key]
        self._update_visible(key, service)

    def refused(self, write: Write) -> None:
        """Record that a write definitely had no effect."""
        service = self._services.get(write.service)
        if service is None:
            return
        sent = self._sent.get(write.service, ())
        self._keep_sent(write.service, (unresolved for unresolved in sent if unresolved is not write))
        self._update_visible(write.service, service)

    def not_arrived(self, service: Service) -> None:
        """Record that a re-read Service still has the version that the unresolved writes were based on."""
        sent = self._sent.get(service.key, ())
        self._keep_sent(service.key, (write for write in sent if write.version != service.version))
        self._update_visible(service.key, service)

    @property
    def unconfirmed(self) -> tuple[ServiceKey, ...]:
        """The Services with a write that is pending, in flight, or not yet seen by the watch."""
        return tuple(dict.fromkeys((*self._desired, *self._confirmed, *self._sent)))

    def take_cleared(self) -> frozenset[IPAddress]:
        """Return the IPs on which a Service has ceased to block other writes; each is returned once.

        Either the IP is gone from the Service's status, or the Service no longer has to release it.
        """
        taken = frozenset(self._cleared)
        self._cleared.clear()
        return taken

    def check_invariants(self, services: Iterable[Service]) -> None:
        """Assert that the visible IPs equal a recount over `services`, which must be all managed Services."""
        recount = {service.key: self._visible_addresses(service) for service in services}
        visible = {key: addresses for key, addresses in recount.items() if addresses}
        assert visible == self._visible, (visible, self._visible)
        leaving = {(address, key) for key in visible for address in self._leaving_ips(key)}
        assert leaving == {(address, key) for address, keys in self._leaving.items() for key in keys}

    def _keep_sent(self, key: ServiceKey, writes: Iterable[Write]) -> None:
        kept = list(writes)
        if kept:
            self._sent[key] = kept
        else:
            self._sent.pop(key, None)

    def _visible_addresses(self, service: Service) -> tuple[IPAddress, ...]:
        _, current = self.known(service)
        sent = (address for write in self._sent.get(service.key, ()) for address in write.after.addresses)
        return tuple(dict.fromkeys((*current.addresses, *sent)))

    def _update_visible(self, key: ServiceKey, service: Service) -> None:
        self._set_ips(key, visible=self._visible_addresses(service), owned=self._owned.get(key, ()))

    def _leaving_ips(self, key: ServiceKey) -> set[IPAddress]:
        owned = self._owned.get(key, ())
        return {address for address in self._visible.get(key, ()) if address not in owned}

    def _set_ips(self, key: ServiceKey, *, visible: tuple[IPAddress, ...], owned: tuple[IPAddress, ...]) -> None:
        before = self._leaving_ips(key)
        for table, addresses in ((self._visible, visible), (self._owned, owned)):
            if addresses:
                table[key] = addresses
            else:
                table.pop(key, None)
        after = self._leaving_ips(key)
        for address in before - after:
            self._cleared.add(address)
            self._leaving[address].remove(key)
            if not self._leaving[address]:
                del self._leaving[address]
        for address in after - before:
            self._leaving.setdefault(address, set()).add(key)
