"""A new Service costs the daemons no more among many Services than among a few. The work is counted in lines of our code."""

import asyncio
import sys
from collections import Counter
from contextlib import contextmanager

import pytest

from tests.support.simulated_cluster import plan
from tests.support.simulated_cluster.control_plane import SERVICES
from tests.support.simulated_cluster.scripts.controls import Controls, run
from tests.support.simulated_cluster.story import Ip, Layout

FEW = 20
MANY = 220
NEW = 6
PACKAGES = ("config.", "controller.", "metallb_py.kube.", "speaker.")
FILTER_MODULE = "speaker.layer2.responder.engine"
"""It passes all IPs of an interface to the kernel, which replaces a packet filter only as a whole."""
LAP_MODULE = "speaker.steering.forwarding.lap.ip_rules"
"""It renders the map of all IPs, for loads that take at most a tenth of the time, however many Services come."""


@contextmanager
def counting_lines():
    """Count the lines that run, by module."""
    lines = Counter()

    def count(frame, _event, _argument):
        lines[frame.f_globals["__name__"]] += 1
        return count

    def on_call(frame, _event, _argument):
        module = frame.f_globals.get("__name__", "")
        return count if module.startswith(PACKAGES) else None

    before = sys.gettrace()
    sys.settrace(on_call)
    try:
        yield lines
    finally:
        sys.settrace(before)


def a_service(number):
    ports = [{"name": "http", "protocol": "TCP", "port": 80}]
    spec = {
        "type": "LoadBalancer",
        "selector": {"app": "dns"},
        "clusterIPs": [f"10.96.1.{number}"],
        "ipFamilies": ["IPv4"],
        "externalTrafficPolicy": "Cluster",
        "ports": ports,
    }
    return {"apiVersion": "v1", "kind": "Service", "metadata": {"name": f"s{number}"}, "spec": spec}


def lines_for_new_services(existing, *, recommended):
    """Return the lines that run while the same few Services are created one by one, and get the same IPs."""
    lines = Counter()

    async def script(controls: Controls):
        cluster = controls.cluster
        pool = plan.pool("layer2")
        pool["spec"]["addresses"] += ["10.128.0.0/24", "10.129.0.0/24"]
        cluster.configure(pool)
        await controls.wait_for_pods()

        def create(number, prefix):
            service = a_service(number)
            service["spec"]["loadBalancerIP"] = f"{prefix}.{number}"
            cluster.api.create(SERVICES, service)

        for number in range(NEW, NEW + existing):
            create(number, "10.128.0")
        await asyncio.sleep(60)
        announced = len(controls.lines("address_announced"))
        assert announced > existing
        with counting_lines() as counted:
            for number in range(NEW):
                create(number, "10.129.0")
                await asyncio.sleep(2)
        assert len(controls.lines("address_announced")) == announced + NEW
        lines.update(counted)

    ips = (Ip(host=70, mode="layer2", policy="Cluster", workloads=("dns",)),)
    run(Layout(nodes=2, recommended=recommended, ips=ips), script)
    return lines


@pytest.mark.parametrize("recommended", [False, True])
def test_no_module_visits_all_services_for_a_new_one(recommended):
    among_few = lines_for_new_services(FEW, recommended=recommended)
    among_many = lines_for_new_services(MANY, recommended=recommended)
    growth = among_many - among_few
    del growth[FILTER_MODULE], growth[LAP_MODULE]
    one_visit_each = NEW * (MANY - FEW)
    assert {module: lines for module, lines in growth.items() if lines >= one_visit_each} == {}
