"""Key selection in a cluster whose members have different keys (Keyring.per_member), such as mixed MetalLB versions.

Messages to a member use the key that it last used. A member not yet heard from gets the keys recently seen in the cluster.
After a missed ping it gets every key, because it may have been replaced by another version.

Two members without a common key cannot ack each other's pings, so each accuses the other. Such accusations are not believed.
They are forwarded to the accused, so that it can refute, and a missed refutation is forwarded to the accuser. Members whose
metadata (marker.py) says that they accept all keys are believed. Without per_member, the primary key is always used.
"""

from __future__ import annotations

from typing import Final

from memberlist.effects import Endpoint
from memberlist.keyring import Keyring
from memberlist.marker import understands_any_key
from memberlist.members import GONE, Members, Record
from memberlist.messages import Alive, Dead, Suspect

_IN_USE_S: Final = 60.0
"""A key counts as in use for this long after it was last seen."""
_PASS_ON_GAP_S: Final = 0.1
"""The minimum interval between forwarded messages for one pair of members."""
_PRIMARY_KEY_ONLY: Final = (None,)


class Keying:
    """Tracks which key each member uses."""

    def __init__(self, keyring: Keyring | None, members: Members) -> None:
        has_key_per_member = keyring is not None and keyring.per_member
        self._keyring = keyring if has_key_per_member else None
        self._members = members
        self._heard_at: dict[bytes, float] = {}
        self._passed_on: dict[tuple[str, str], float] = {}  # When a message was last forwarded, by accused and accuser.

    @property
    def several(self) -> bool:
        """Whether members may hold different keys."""
        return self._keyring is not None

    def heard(self, sender: Record | None, key: bytes | None, now: float) -> None:
        """Record which key decrypted a message; `sender` is None if it is unknown."""
        if self._keyring is None or key is None:
            return
        if sender is None or not understands_any_key(sender.meta):
            self._heard_at[key] = now
        if sender is not None:
            sender.key = key
            sender.missed = False

    def to(self, endpoint: Endpoint, now: float) -> tuple[bytes | None, ...]:
        """Return the keys to send a datagram with, one copy each; None means the primary key."""
        if self._keyring is None:
            return _PRIMARY_KEY_ONLY
        record = self._members.at(endpoint)
        keys = self._keyring.keys
        if record is not None and record.missed:
            return keys
        if record is not None and record.key in keys:
            return (record.key,)
        in_use = self._in_use(now)
        likely = tuple(key for key in keys if key in in_use)
        return likely or keys[:1]

    def in_turn(self, endpoint: Endpoint, now: float) -> tuple[bytes | None, ...]:
        """Return all keys in the order in which a stream to this endpoint tries them."""
        if self._keyring is None:
            return _PRIMARY_KEY_ONLY
        record = self._members.at(endpoint)
        last_used = None if record is None else record.key
        known = (last_used,) if last_used in self._keyring.keys else ()
        in_order = (*known, *self.to(endpoint, now), *self._keyring.keys)
        return tuple(dict.fromkeys(in_order))

    def _in_use(self, now: float) -> set[bytes]:
        return {key for key, at in self._heard_at.items() if now - at <= _IN_USE_S}

    # Accusations between members without a common key.

    def may_share_no_key(self, accuser: Record | None, accused: Record, now: float, key: bytes | None = None) -> bool:
        """Return whether the accuser may share no key with the accused.

        `key` is that of an accuser that is not yet a member.
        """
        if self._keyring is None or accused is self._members.own or accuser is self._members.own or accuser is accused:
            return False
        accuser_has_all_keys = accuser is not None and understands_any_key(accuser.meta)
        if accuser_has_all_keys or understands_any_key(accused.meta):
            return False
        accusers_key = key if accuser is None or accuser.key is None else accuser.key
        possible = self._possible_keys(accusers_key, now) | self._possible_keys(accused.key, now)
        return len(possible) > 1

    def _possible_keys(self, last_used: bytes | None, now: float) -> set[bytes]:
        """Return the keys that a member may have: the one that it last used, or else any that is in use."""
        return self._in_use(now) if last_used is None else {last_used}

    def passed_on(self, heard: Suspect | Dead, now: float) -> bool:
        """Forward an accusation if the accuser may share no key with the accused; return whether it was forwarded."""
        accused = self._members.get(heard.node)
        if accused is None or accused.state in GONE or heard.accuser == heard.node:
            return False
        accuser = self._members.get(heard.accuser)
        if not self.may_share_no_key(accuser, accused, now):
            return False
        own_doubts = accused.suspicion is not None and accused.suspicion.first_hand
        if isinstance(heard, Suspect) and own_doubts:
            return False  # It counts as a normal confirmation.
        self.pass_on(accused, accuser, heard.incarnation, now)
        return True

    def pass_on(self, accused: Record, accuser: Record | None, incarnation: int, now: float) -> None:
        """Send the accusation to the accused, or the refutation to the accuser; at most 10 times a second per pair."""
        by = self._members.own.name if accuser is None else accuser.name
        last_passed_at = self._passed_on.get((accused.name, by))
        if last_passed_at is not None and now - last_passed_at < _PASS_ON_GAP_S:
            return
        self._passed_on = {pair: at for pair, at in self._passed_on.items() if now - at < _PASS_ON_GAP_S}
        self._passed_on[accused.name, by] = now
        if incarnation >= accused.incarnation:
            self._members.tell_now(Suspect(incarnation, accused.name, by), accused.endpoint)
        elif accuser is not None:
            refuted = Alive(accused.incarnation, accused.name, accused.address, accused.port, accused.meta, accused.versions)
            self._members.tell_now(refuted, accuser.endpoint)
