from collections import Counter
from ipaddress import ip_address

from api_ip.clients import ATTEMPTS, MAX_CLIENTS, REMEMBER_S, RESETS_PER_INTERVAL, OwnClients, StrandedClients


def clients(count, ip="192.0.2.1"):
    return [ip_address(ip).packed + port.to_bytes(2) for port in range(count)]


def test_heartbeats_page_through_clients_newest_first():
    own, (new, *old) = OwnClients(), clients(10)
    assert {one for now in range(3) for one in own.next_page(now, old, 3)} == set(old)
    assert own.next_page(3, [*old, new], 3) == (new, *old[:2])


def test_old_connections_are_not_new_clients():
    own = OwnClients()
    for now, (count, expected) in enumerate([(2, False), (2, False), (3, True), (3, False), (1, False)]):
        own.next_page(now, clients(count), 1)
        assert own.has_new_client is expected


def test_resets_are_bounded_in_rate_and_number():
    stranded = StrandedClients()
    stranded.remember(0, clients(3 * MAX_CLIENTS))
    assert sum(len(stranded.due(now / 100)) for now in range(100)) == 2 * RESETS_PER_INTERVAL
    stranded.remember(1, clients(3 * MAX_CLIENTS))
    sent = Counter(one for now in range(1, 60) for one in stranded.due(now))
    assert (len(sent), set(sent.values())) == (MAX_CLIENTS, {ATTEMPTS})


def test_expired_and_invalid_clients_get_no_reset():
    stranded = StrandedClients()
    stranded.remember(0, clients(1))
    for ip in ("127.0.0.1", "224.0.0.1", "255.255.255.255", "0.0.0.0", "fe80::1", "ff02::1", "::1"):
        stranded.remember(REMEMBER_S, clients(1, ip))
    assert stranded.due(REMEMBER_S) == []
