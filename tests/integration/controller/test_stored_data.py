"""What 0.15.0 stored opens whole, and 0.15.0 reads what this release stores."""

import json
import subprocess
import sys

import pytest

from controller.decide.plan import Change, Planner
from controller.retention_store import decoded, encoded
from tests.support.builders import a_config, a_pool, a_service, addresses
from tests.support.controller.planners import Site
from tests.support.programs import has_history, unpack_released

RELEASE = "18e1dbef"
NOW = 1.8e9
LAN = a_pool("lan", "192.0.2.0/29")
PRIVATE = a_pool("private", "10.0.0.0/29", namespaces=["shop"])
UNTIL = '"previousUntil":"2027-01-16T08:00:00.000+00:00"'
STORED_BY_RELEASE = {
    "default/deleted": '{"addresses":["192.0.2.0"],"keepForSeconds":0.0,"until":"2027-01-15T08:00:00.000+00:00"}',
    "default/keeps": '{"addresses":["192.0.2.1"],"keepForSeconds":60.0}',
    "default/retained": '{"addresses":["192.0.2.2"],"keepForSeconds":60.0,"until":"2027-01-15T08:01:00.000+00:00"}',
    "default/typo": '{"addresses":["192.0.2.4"],"keepForSeconds":0.0,"previous":["192.0.2.4"],'
    + UNTIL
    + ',"previousRequest":"changed"}',
    "shop/lost": '{"addresses":["10.0.0.5"],"keepForSeconds":0.0,"previous":["10.0.0.5"],'
    + UNTIL
    + ',"previousRequest":"pool=*","awaited":["10.0.0.5"]}',
}
READ_BY_RELEASE = """
import json, sys
from controller.retention_store import decoded, encoded
stored = json.load(sys.stdin)
json.dump({key: json.loads(encoded(decoded(text))) for key, text in stored.items()}, sys.stdout)
"""


def stored_by(planner):
    table = planner.retention
    return {key: encoded(table.to_store(key)) for key in {*table.entries, *table.last.entries}}


def test_the_entries_of_the_last_release_stay_as_they_are_and_bring_the_ips_back():
    site = Site()
    site.now = NOW
    site.planner = Planner()
    services = [
        a_service("keeps", holds="192.0.2.1", keep_for_s=60.0),
        a_service("typo", wants_pool="typo"),
        a_service("lost", namespace="shop"),
    ]
    retention = {key: decoded(text) for key, text in STORED_BY_RELEASE.items()}
    config = a_config(a_pool("lan", "192.0.2.0/29", namespaces=["default"]))
    site.planner.handle(Change(services={one.key: one for one in services}, config=config, retention=retention, now=NOW))
    assert stored_by(site.planner) == STORED_BY_RELEASE
    site.configure(PRIVATE, *config.pools.values())
    ips = site.put(a_service("new"), a_service("typo"), a_service("deleted"), a_service("retained"))
    hosts = {"deleted": 0, "keeps": 1, "retained": 2, "new": 3, "typo": 4}
    assert ips == {name: f"192.0.2.{host}" for name, host in hosts.items()} | {"lost": "10.0.0.5"}


@pytest.mark.skipif(not has_history(), reason="the clone is shallow")
def test_the_last_release_reads_every_kind_of_entry(tmp_path):
    site = Site()
    site.now = NOW
    site.configure(LAN, PRIVATE)
    site.put(a_service("moved"), a_service("retained", keep_for_s=60.0), a_service("typo"))
    site.put(*(a_service(name, namespace="shop") for name in ("deleted", "lost", "outlived")))
    for ip in ("192.0.2.5", "192.0.2.6"):
        site.edit("moved", wanted_addresses=addresses(ip))
    site.edit("retained", wanted_addresses=addresses("192.0.2.7"))
    site.delete("retained")
    site.edit("typo", wanted_pool="typo")
    site.planner.handle(Change(services=dict.fromkeys(("shop/deleted", "shop/outlived")), now=NOW))
    site.put(a_service("heir", namespace="shop", wants="10.0.0.2"))
    site.configure(LAN)
    stored = stored_by(site.planner)
    assert all("lastSince" in text for text in stored.values())

    command = [sys.executable, "-B", "-c", READ_BY_RELEASE]
    sources = unpack_released(tmp_path, RELEASE)
    result = subprocess.run(command, cwd=sources, input=json.dumps(stored), capture_output=True, text=True, check=True)
    read = json.loads(result.stdout)
    for key, text in stored.items():
        known = {name: value for name, value in json.loads(text).items() if name not in {"last", "lastSince", "restrictedPool"}}
        assert read[key] == known
    assert (read["default/retained"]["addresses"], read["default/retained"]["keepForSeconds"]) == (["192.0.2.7"], 60)
    assert (read["default/moved"]["addresses"], read["shop/lost"]["awaited"]) == (["192.0.2.5"], ["10.0.0.1"])
