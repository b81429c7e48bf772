"""Decodes what another speaker has sent through memberlist. subsystems/reactions.py passes it on by its type. Pure."""

from __future__ import annotations

from typing import Final

import msgspec

from config.model import NodeName
from speaker.gossip.messages import Findings, SamplesAnswer, SamplesQuery, ShutdownNotice, SpeakerInfo, StickyMessage, Vote
from speaker.health.reports import messages as health

INFO_LENGTH_MAX: Final = 4096

type Message = (
    SpeakerInfo
    | StickyMessage
    | Findings
    | ShutdownNotice
    | Vote
    | SamplesQuery
    | SamplesAnswer
    | tuple[NodeName, health.Message]
)
_DECODER: Final = msgspec.json.Decoder(Message)


def decode(payload: bytes) -> Message | None:
    """Return the message; None for a malformed one, or one of another program or a later release."""
    try:
        message: Message = _DECODER.decode(payload)
    except msgspec.DecodeError, ValueError:
        return None
    is_too_long = isinstance(message, SpeakerInfo) and len(payload) > INFO_LENGTH_MAX
    return None if is_too_long else message
