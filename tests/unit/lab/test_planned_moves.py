from lab.observation.frames import Arp, Frame, Ndp
from lab.observation.planned_moves import ObservedMove, OwnerHistory, arp_requests, owner_history, unanswered

VIP = "192.0.2.20"
A, B, CLIENT = "02:00:00:00:00:0a", "02:00:00:00:00:0b", "02:00:00:00:00:0c"
ALL = "ff:ff:ff:ff:ff:ff"


def arp(at: float, operation: int, mac: str, sender: str, target: str, *, to: str = ALL) -> Arp:
    return Arp(
        at=at, from_mac=mac, to_mac=to, operation=operation, sender_mac=mac, sender=sender, target_mac=ALL, target=target
    )


def announced(at: float, mac: str) -> Arp:
    return arp(at, 1, mac, VIP, VIP)


def answer(at: float, mac: str, to: str = "198.18.0.1") -> Arp:
    return arp(at, 2, mac, VIP, to, to=CLIENT)


def question(at: float, name: str = "198.18.0.1") -> Arp:
    return arp(at, 1, CLIENT, name, VIP)


def test_an_announcement_of_another_node_is_a_move() -> None:
    frames = [answer(1.0, A), announced(2.0, B), announced(3.1, B), answer(4.0, B), announced(5.0, A)]
    moves = (ObservedMove(at=2.0, was=A, now=B), ObservedMove(at=5.0, was=B, now=A))
    assert owner_history(frames, VIP, A) == OwnerHistory(owner=A, moves=moves)


def test_overlap_lasts_until_the_old_owner_stops_replying() -> None:
    frames = [announced(2.0, B), answer(2.25, A), answer(2.5, A), answer(2.75, B)]
    assert owner_history(frames, VIP, A) == OwnerHistory(owner=B, moves=(ObservedMove(at=2.0, was=A, now=B, both_s=0.5),))


def test_reply_without_an_announcement_is_reported() -> None:
    assert owner_history([answer(1.0, B)], VIP, A) == OwnerHistory(owner=A, unannounced=((1.0, B),))


def test_other_ips_are_ignored() -> None:
    frames: list[Frame] = [arp(1.0, 1, B, "192.0.2.21", "192.0.2.21"), question(1.5)]
    assert owner_history(frames, VIP, A) == OwnerHistory(owner=A)


def test_neighbour_advertisements_count_as_announcements() -> None:
    said = Ndp(
        at=1.0,
        from_mac=B,
        to_mac="33:33:00:00:00:01",
        advertisement=True,
        source="fe80::b",
        destination="ff02::1",
        target="2001:db8::1",
        link_address=B,
        override=True,
    )
    assert owner_history([said], "2001:db8::1", A).moves == (ObservedMove(at=1.0, was=A, now=B),)


def test_arp_reply_must_reach_the_requester() -> None:
    frames = [
        question(1.0, "198.18.0.1"),
        question(1.1, "198.18.0.2"),
        answer(1.2, A, "198.18.0.2"),
        question(9.0, "198.18.0.3"),
    ]
    assert [one.sender for one in unanswered(frames, VIP, until=5.0)] == ["198.18.0.1"]
    assert len(arp_requests(frames, VIP)) == 3


def test_repeated_arp_request_counts_as_unanswered() -> None:
    frames: list[Frame] = [question(1.0), question(2.0), answer(2.1, A)]
    assert [one.at for one in unanswered(frames, VIP, until=5.0)] == [1.0]


def test_gratuitous_and_unicast_arp_are_not_counted_as_requests() -> None:
    frames: list[Frame] = [announced(1.0, A), arp(1.1, 1, CLIENT, "198.18.0.1", VIP, to=A)]
    assert arp_requests(frames, VIP) == []
