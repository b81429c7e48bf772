"""Whole speakers forward connections only where the tunnel works, and neither loss nor a restart turns that off.

Each node announces one IP on each network: FIRST on eth0, and SECOND on eth1. All Services have direct server return, so the
nodes that serve an IP show whether its announcing node can forward to them.
"""

import asyncio
from itertools import permutations

import pytest
from msgspec.structs import replace

from lbctl.analysis.doctor.checks import run_checks
from lbctl.analysis.outages import limits
from lbctl.analysis.outages.features import features_of
from lbctl.commands import explain
from metallb_py.kernel.netlink.routing import ReturnRoute
from speaker.decide.time_limits import RULES_LEASE_S
from speaker.steering.forwarding.tunnel.peer_tests import PERIOD_S
from speaker.steering.forwarding.tunnel.runner import BLOCKED
from speaker.steering.rule_loading.proxy_support import BYPASSED
from tests.support.simulated_cluster import diagnosis
from tests.support.simulated_cluster.plan import FIRST, SECOND
from tests.support.simulated_cluster.scripts.connections import Connections
from tests.support.simulated_cluster.scripts.controls import run, speaker_on
from tests.support.simulated_cluster.scripts.owners import Owners, layout_with_homes

ALL = {"n1", "n2", "n3"}
CAUSES = [
    ("blocks_tunnel", "open UDP port 17478"),
    ("denies_outgoing", "allow outgoing packets on metallb-py0"),
    ("lacks_vxlan", "Unknown device type"),
]


class Observer:
    """What a test sees of steering, in a cluster whose Services all have direct server return."""

    def __init__(self, controls):
        self.owners = Owners(controls)
        self._controls = controls
        self._connections = Connections(controls)

    def serving(self, announcer, network=FIRST):
        """Return the nodes that get new connections to the IP that a node announces."""
        on_network = (service for service in self._controls.cluster.services if service.pool.network is network)
        (service,) = (service for service in on_network if self.owners.home[service.addresses[0]].name == announcer)
        return self._connections.serving(service)

    def problems(self):
        """Return, by node, why its speaker reports that it cannot forward."""
        reports = {node.name: speaker.steering.report() for node, speaker in self._controls.speakers().items()}
        return {name: report.problem for name, report in reports.items() if report.problem}

    def warnings(self):
        return self._controls.lines("traffic_steering_unavailable")


def simulate(script, nodes=3, *, networks=2, quirk="", on=()):
    """Run a script in a settled cluster, whose nodes named in `on` have had a quirk from the start."""

    async def observed(controls):
        for name in on:
            setattr(controls.node(name).quirks, quirk, True)
        observer = Observer(controls)
        await observer.owners.settle(10)
        await script(controls, observer)

    run(layout_with_homes(nodes, networks=networks, recommended=True, direct=True), observed)


def shares(node):
    """Return each IP's weights by node, as this node has computed them."""
    return {ip: shares.weights for ip, shares in speaker_on(node).layer2.direct_return.shares.items()}


def patient(controls):
    return {speaker.membership.memberlist.patient for speaker in controls.speakers().values()}


@pytest.mark.parametrize(("quirk", "cause"), CAUSES)
def test_a_node_without_a_working_tunnel_names_the_cause_and_gets_no_packets_until_it_is_repaired(quirk, cause):
    async def script(controls, observer):
        assert cause in observer.problems()["n2"]
        assert all("n2 would take" in problem for name, problem in observer.problems().items() if name != "n2")
        assert patient(controls) == {True}
        for network in (FIRST, SECOND):
            assert observer.serving("n1", network) == {"n1", "n3"}
            assert observer.serving("n2", network) == {"n2"}

        await controls.silence(controls.node("n1"), 1.5)
        setattr(controls.node("n2").quirks, quirk, False)
        await asyncio.sleep(20)
        assert not observer.owners.moves
        assert not observer.problems()
        assert patient(controls) == {False}
        assert observer.serving("n1") == observer.serving("n2", SECOND) == ALL

    simulate(script, quirk=quirk, on=["n2"])


@pytest.mark.parametrize(("quirk", "cause"), CAUSES)
def test_doctor_explain_and_what_if_name_the_cause(quirk, cause, capsys):
    async def script(controls, _):
        facts = diagnosis.snapshot(controls.cluster)
        (warning,) = [warning for result in run_checks(facts) for warning in result.warnings if warning.code == "LB076"]
        assert cause in warning.text
        assert "Open connections break" in warning.text

        explain.render(facts, next(iter(speaker_on(controls.node("n1")).reconciler.world.services)), "default", "text")
        assert cause in " ".join(capsys.readouterr().out.split())

        detection = features_of(facts).detection
        assert detection.outage == limits.PATIENT_DETECTION
        assert cause in detection.because

    simulate(script, networks=1, quirk=quirk, on=ALL)


def test_a_port_that_is_closed_later_is_noticed_by_every_node():
    async def script(controls, observer):
        for node in controls.nodes:
            node.quirks.blocks_tunnel = True
        await asyncio.sleep(PERIOD_S + 40)
        assert observer.problems() == dict.fromkeys(ALL, f"cannot keep connections: {BLOCKED}")
        assert observer.serving("n1") == {"n1"}

    simulate(script, networks=1)


def test_a_speaker_that_restarts_behind_a_closed_port_never_gets_a_share():
    async def script(controls, observer):
        before = shares(controls.node("n1"))
        await controls.delete_speaker(controls.node("n2"))
        starting = controls.world.spawn(controls.start_speaker(controls.node("n2")))
        (own_ip,) = (ip for ip, home in observer.owners.home.items() if home.name == "n1" and ip.version == 4)
        for _ in range(300):
            await asyncio.sleep(0.05)
            assert shares(controls.node("n1"))[own_ip] == before[own_ip] == {"n1": 2, "n3": 2}
        await starting

    simulate(script, networks=1, quirk="blocks_tunnel", on=["n2"])


def test_ten_minutes_with_three_percent_loss_never_turn_forwarding_off():
    async def script(controls, observer):
        node = controls.node("n1")
        controls.cluster.switch.set_loss(node, sending=0.03, receiving=0.03)
        node.tunnel_tests = 0
        for _ in range(600):
            await asyncio.sleep(1)
            assert not observer.problems()
        assert not observer.warnings()
        assert 10 <= node.tunnel_tests < 15  # One a minute; some are repeated.

    simulate(script, 2, networks=1)


def test_a_node_gets_its_share_back_after_a_rollout_and_a_dead_peer_is_no_closed_port():
    async def script(controls, observer):
        assert observer.serving("n1") == {"n1", "n2"}
        before = shares(controls.node("n1"))
        for node, other in permutations(controls.nodes):
            await controls.delete_speaker(node)
            await controls.start_speaker(node)
            await asyncio.sleep(9)
            assert shares(node) == shares(other) == before
        controls.cluster.power_off(controls.node("n2"))
        await asyncio.sleep(PERIOD_S + 40)
        assert not observer.problems()
        assert not observer.warnings()

    simulate(script, 2)


@pytest.mark.parametrize("taints", [[], [{"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}]])
def test_a_node_whose_speaker_does_not_return_keeps_its_connections_and_swallows_no_udp(taints):
    async def script(controls):
        await Owners(controls).settle(10)
        node = controls.node("n1")
        tcp = Connections(controls)
        udp = Connections(controls, protocol="udp")
        tcp.connect()
        udp.connect()
        controls.cluster.api.patch("/api/v1/nodes/n1", {"spec": {"taints": taints}})
        await asyncio.sleep(5)
        await controls.delete_speaker(node)
        await asyncio.sleep(RULES_LEASE_S + 5)
        udp.connect()
        assert udp.unanswered == 0
        assert tcp.count_on(node) == 4
        assert tcp.count_lost() == 0

    run(layout_with_homes(2, recommended=True), script)


@pytest.mark.parametrize("mode", ["layer2", "bgp-graceful"])
@pytest.mark.parametrize("is_tainted", [False, True])
def test_an_uninstall_removes_the_tunnel_and_the_forwarding_rules_although_ips_have_shares(mode, is_tainted):
    async def script(controls):
        await controls.wait_for_pods()
        await asyncio.sleep(20)
        if is_tainted:
            taint = {"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"}
            controls.cluster.api.patch("/api/v1/nodes/n1", {"spec": {"taints": [taint]}})
            await asyncio.sleep(1)
        assert all(node.tunnel and node.tables.keys() >= {"ip", "ip6"} for node in controls.nodes)
        await controls.uninstall()
        assert not any(node.tunnel or node.tables.keys() & {"ip", "ip6"} for node in controls.nodes)

    layout = layout_with_homes(3, recommended=True, direct=True)
    run(replace(layout, ips=tuple(replace(ip, mode=mode) for ip in layout.ips)), script)


def test_a_node_takes_no_share_while_it_cannot_reply_to_remote_clients():
    async def script(controls, observer):
        # A missing route counts at the first check, and a gateway that does not answer only at the third.
        for route, seconds, expected in (
            (ReturnRoute.MISSING, 4, {"n1", "n3"}),
            (ReturnRoute.USABLE, 4, ALL),
            (ReturnRoute.UNRESOLVED, 5, ALL),
            (ReturnRoute.UNRESOLVED, 5, {"n1", "n3"}),
        ):
            controls.node("n2").quirks.return_route = route
            await asyncio.sleep(seconds)
            assert observer.serving("n1") == expected

    simulate(script, networks=1)


def test_a_node_does_not_steer_while_a_proxy_takes_packets_before_nftables():
    async def script(controls, observer):
        assert not any(speaker.steering.report().presumed for speaker in controls.speakers().values())
        controls.node("n2").quirks.takes_in_tc = True
        await asyncio.sleep(15)
        assert observer.problems() == {"n2": BYPASSED}
        assert observer.serving("n1") == {"n1", "n3"}

        await controls.silence(controls.node("n1"), 1.5)
        controls.node("n2").quirks.takes_in_tc = False
        await asyncio.sleep(40)
        assert not observer.owners.moves
        assert observer.serving("n1") == ALL

    simulate(script, networks=1)
