from ipaddress import ip_address

import pytest

from api_ip.heartbeat import Heartbeat, State, decode, encode

IP = ip_address("192.0.2.100")
FRAME = bytes.fromhex("ffffffffffff 020000000001 88b6 6d6c70 04 c0000264 02 01 c0000201 8000")


def test_the_format_stays_because_versions_are_mixed_during_an_upgrade():
    message = Heartbeat(FRAME[6:12], State.OFFERING, (FRAME[-6:],))
    assert encode(IP, message) == FRAME.ljust(60, b"\0")
    assert decode(IP, FRAME + b"a later field") == message


@pytest.mark.parametrize("frame", [FRAME[:-1], FRAME + bytes(1300), FRAME.replace(b"\x64", b"\x65"), bytes(12) + FRAME[12:]])
def test_a_frame_is_dropped_if_truncated_oversized_about_another_ip_or_without_sender(frame):
    assert decode(IP, frame) is None
