"""Tracks whether a gateway answers ARP or NDP, and when to ask next. A pure state machine, with rounds of about a second.

An ARP request needs a sender IP: without one it is an ARP Probe, and a gateway that is starting would give up its address. A
node without an address in the VLAN therefore asks from an IP that it announces. If it has none, it relies on the requests of
the other speakers, each of which says whether the previous one was answered.
"""

from __future__ import annotations

from collections.abc import Container
from enum import Enum, auto
from typing import Final

from speaker.decide.health import GatewayState

DOUBTFUL_MISSES: Final = 2
SILENT_MISSES: Final = 4
UNKNOWN_ROUNDS: Final = 4
"""After this many rounds, an answer or a miss is too old to show the gateway's state."""
LOST_ROUNDS: Final = 20
"""The rounds without a reply after which a gateway counts as LOST.

The only speaker that could ask may have been killed, so this is longer than the others wait before they take its IPs.
"""
CONFIRMED_PERIOD: Final = 10
"""The rounds between two requests while other speakers confirm the gateway."""


class Sign(Enum):
    """The kind of received frame that shows whether a gateway is reachable."""

    REPLY = auto()
    """The gateway's answer to a request."""
    BROADCAST = auto()
    """A broadcast from the gateway."""
    CONFIRMED = auto()
    """Another speaker's request, which says that the gateway answers."""
    UNCONFIRMED = auto()
    """Another speaker's request, which says that its previous one got no answer."""


class Contact:
    """The state machine that tracks whether a gateway answers, and schedules the requests to it.

    Call round() regularly. `period` is the number of rounds between two requests while all is well.
    """

    def __init__(self, period: int) -> None:
        self.misses = 1
        """The unanswered requests in a row."""
        self._period = period
        # These three count rounds. They start as if each had last happened long ago.
        self._since_request = CONFIRMED_PERIOD
        self._since_answer = UNKNOWN_ROUNDS
        self._since_doubt = UNKNOWN_ROUNDS
        self._hears_others = False
        """Whether confirmations of other speakers reach this node. Only then does their absence mean anything."""

    @property
    def state(self) -> GatewayState:
        """The gateway's reachability, from the recent replies and misses."""
        if self.misses >= SILENT_MISSES:
            return GatewayState.SILENT
        if self.misses >= DOUBTFUL_MISSES:
            return GatewayState.DOUBTFUL
        if self._since_answer < UNKNOWN_ROUNDS:
            return GatewayState.ANSWERS
        if self._hears_others and self._since_answer >= LOST_ROUNDS:
            return GatewayState.LOST
        return GatewayState.UNKNOWN

    def round(self, signs: Container[Sign], *, can_ask: bool) -> bool:
        """Process the frames received since the last round; return whether to send a request now."""
        asked = self._since_request == 0
        self._since_request += 1
        self._since_answer += 1
        self._since_doubt += 1
        self._hears_others |= Sign.CONFIRMED in signs
        self._count_misses(signs, asked=asked)
        sends_request = can_ask and self._is_request_due(signs)
        if sends_request:
            self._since_request = 0
        return sends_request

    def _count_misses(self, signs: Container[Sign], *, asked: bool) -> None:
        # A node that has asked trusts only its own reply: the gateway may answer others, and be out of its reach.
        proof = Sign.REPLY if asked else Sign.CONFIRMED
        heard_gateway = Sign.BROADCAST in signs or Sign.REPLY in signs
        doubt_is_old = self._since_doubt >= UNKNOWN_ROUNDS
        if proof in signs:
            self.misses = 0
            self._since_answer = 0
        elif asked or Sign.UNCONFIRMED in signs:
            self.misses += 1
            self._since_doubt = 0
        elif heard_gateway and doubt_is_old:
            # The gateway is alive, and nobody says otherwise. That is no answer, but it ends the doubt.
            self.misses = 0
            self._hears_others = False  # A switch may keep the other speakers' requests from this node.

    def _is_request_due(self, signs: Container[Sign]) -> bool:
        if self.misses:
            return True
        others_confirm = Sign.CONFIRMED in signs and Sign.UNCONFIRMED not in signs
        period = CONFIRMED_PERIOD if others_confirm else self._period
        return self._since_request >= period
