from scapy.layers.inet import IP, TCP
from scapy.layers.l2 import Ether

from lab.observation.connections import Connection, forwarded

A, B = "02:00:00:00:00:0a", "02:00:00:00:00:0b"


def sent(at: float, to: str, port: int, flags: str, *, seq: int = 7) -> tuple[float, bytes]:
    return at, bytes(Ether(dst=to) / IP(src="192.0.2.9", dst="203.0.113.10") / TCP(sport=port, dport=80, flags=flags, seq=seq))


def test_rerouted_connection_lists_both_hops() -> None:
    frames = [sent(1.0, A, 4000, "S"), sent(1.1, B, 4002, "S"), sent(1.2, B, 4000, "A"), sent(1.3, B, 4002, "A")]
    assert forwarded(frames) == [Connection(at=1.0, port=4000, hops=[A, B]), Connection(at=1.1, port=4002, hops=[B])]


def test_port_reuse_is_a_new_connection_but_a_retransmit_is_not() -> None:
    frames = [sent(1.0, A, 4000, "S"), sent(2.0, B, 4000, "S"), sent(3.0, A, 4000, "S", seq=8)]
    assert forwarded(frames) == [Connection(at=1.0, port=4000, hops=[A, B]), Connection(at=3.0, port=4000, hops=[A])]
