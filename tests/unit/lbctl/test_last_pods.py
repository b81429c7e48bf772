"""What `lbctl what-if` says about a Service whose Pods are all on one node, and how it folds such rows."""

import re

import pytest

from lbctl.commands.what_if import render_forecast
from tests.support.lbctl.sites import CLAIM, SiteBuilder

HOSTNAME = "kubernetes.io/hostname"
UNREACHABLE = {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"}
NFS = {"nfs": {"server": "192.0.2.9", "path": "/data"}}
DISK = {"csi": {"driver": "block.example.org"}}
SCALE = "Scale the Deployment"


def nodes_with(key, operator, *values, kind="matchExpressions"):
    return {"nodeSelectorTerms": [{kind: [{"key": key, "operator": operator, "values": values}]}]}


def affinity(selector, kind="nodeAffinity"):
    return {"affinity": {kind: {"requiredDuringSchedulingIgnoredDuringExecution": selector}}}


def a_site(**options):
    site = SiteBuilder(**options)
    for driver, attaches in {"block.example.org": True, "nfs.example.org": True, "files.example.org": False}.items():
        site.csi_driver(driver, attaches=attaches)
    for number, node in enumerate(site.find("Node"), 1):
        node["metadata"]["labels"] |= {HOSTNAME: f"n{number}", "size": str(number)}
    return site


def cause_of(site, **options):
    site.load_balancer("app", **{"on": ["n2"]} | options)
    (row,) = site.forecast().rows
    return row.loss.weakest_link


def assert_cause(cause, outage, because, remedy):
    assert str(cause.outage) == outage
    assert because in cause.because
    assert remedy in cause.remedy
    assert (SCALE in cause.remedy) == (remedy == SCALE)


@pytest.mark.parametrize(
    ("mode", "volume", "outage", "because"),
    [
        ("ReadWriteOnce", {"nodeAffinity": {"required": nodes_with(HOSTNAME, "In", "n2")}}, "until repair", "on its node"),
        ("ReadWriteMany", {"hostPath": {"path": "/srv"}}, "until repair", "on its node"),
        ("ReadWriteOnce", DISK, "until repair", "stays attached"),
        ("ReadWriteOncePod", NFS, "until repair", "stays attached"),
        ("ReadWriteOnce", NFS, "minutes", "can move"),
        ("ReadWriteOnce", {"csi": {"driver": "files.example.org"}}, "minutes", "can move"),
        ("ReadWriteOnce", {"csi": {"driver": "nfs.example.org"}}, "until repair", "stays attached"),
        ("ReadWriteOnce", {"csi": {"driver": "nfs.unlisted.example.org"}}, "until repair", "may stay attached"),
        ("ReadWriteMany", DISK, "minutes", "can move"),
        ("ReadWriteMany", NFS | {"phase": "Released"}, "until repair", "could not be read"),
    ],
)
def test_a_volume_decides_on_the_replacement_and_forbids_replicas(mode, volume, outage, because):
    site = a_site()
    cause = cause_of(site, pod={"volumes": [site.volume("data", mode, **volume)]})
    assert_cause(cause, outage, because, "Do not add replicas")


@pytest.mark.parametrize(
    ("driver", "reason"),
    [("unlisted.example.org", "CSIDriver"), ("driver.longhorn.io", "deletion-policy"), ("files.example.org", "has room")],
)
def test_what_a_row_assumes_is_said_once_and_counted(driver, reason, capsys):
    site = a_site()
    for name in ("wiki", "shop"):
        site.load_balancer(name, on=["n2"], pod={"volumes": [site.volume(name, csi={"driver": driver})]})
    assert render_forecast(site.forecast(), None, "text") == 0
    said, last = capsys.readouterr().out.splitlines()[-2:]
    assert re.match(f"not checked: .*{reason}", said)
    assert last == "2 outages predicted; 1 not checked."


def test_an_external_name_behind_a_route_is_not_checked(capsys):
    site = a_site()
    site.ingress("nas", site.load_balancer("traefik"), type="ExternalName", on=[])
    assert render_forecast(site.forecast(), 5, "text") == 0
    assert capsys.readouterr().out.endswith("exceeds 5 s; 1 not checked.\n")


def test_the_replicas_of_a_stateful_set_are_not_ruled_out():
    site = a_site()
    cause = cause_of(site, owner="StatefulSet", pod={"volumes": [site.volume("data", **DISK)]})
    assert cause.remedy.startswith("Replicas help only if")


def test_the_least_mobile_volume_counts():
    site = a_site()
    volumes = [site.volume("media", "ReadWriteMany", **NFS), site.volume("settings", **DISK)]
    assert_cause(cause_of(site, pod={"volumes": volumes}), "until repair", "stays attached", "out-of-service")


def test_a_replacement_needs_one_node_that_suits_both_the_volume_and_the_pod():
    site = a_site()
    volume = site.volume("data", **NFS, nodeAffinity={"required": nodes_with("size", "Lt", "3")})
    pod = {"volumes": [volume]} | affinity(nodes_with("size", "Gt", "1"))
    assert_cause(cause_of(site, pod=pod), "until repair", "nodeAffinity", "another node")


@pytest.mark.parametrize(
    ("pod", "outage", "because", "remedy"),
    [
        ({"volumes": [{"emptyDir": {}}, {"hostPath": {"path": "/etc/localtime"}}]}, "minutes", "one Pod", SCALE),
        ({"volumes": [{"hostPath": {"path": "/dev/ttyUSB0"}}]}, "until repair", "a device", "Do not add"),
        ({"volumes": [NFS]}, "minutes", "can move", "Do not add"),
        ({"volumes": [{"csi": {"driver": "secrets.example.org", "readOnly": True}}]}, "minutes", "one Pod", SCALE),
        ({"volumes": [{"csi": {"driver": "files.example.org"}}]}, "minutes", "can move", "Do not add"),
        ({"volumes": [{"vsphereVolume": {}}]}, "until repair", "does not know", "Do not add"),
        (CLAIM, "until repair", "could not be read", "persistentvolumes"),
        ({"nodeSelector": {HOSTNAME: "n2"}}, "until repair", "nodeSelector", "another node"),
        ({"nodeSelector": {HOSTNAME: "n2"}, "volumes": [NFS]}, "until repair", "nodeSelector", "Do not add"),
        (affinity(nodes_with("size", "Gt", "1")), "minutes", "one Pod", SCALE),
        (affinity(nodes_with("metadata.name", "In", "n2", kind="matchFields")), "until repair", "nodeAffinity", "another"),
        (affinity([{"topologyKey": HOSTNAME}], "podAffinity"), "until repair", "beside another Pod", "podAffinity"),
        ({"tolerations": [{"operator": "Exists"}]}, "until repair", "tolerates", "tolerationSeconds"),
        ({"tolerations": [{"operator": "Exists", "effect": "NoSchedule"}]}, "minutes", "one Pod", SCALE),
        ({"tolerations": [UNREACHABLE | {"tolerationSeconds": 300}]}, "minutes", "one Pod", SCALE),
        ({"tolerations": [UNREACHABLE | {"tolerationSeconds": 86400}]}, "until repair", "tolerates", "tolerationSeconds"),
    ],
)
def test_the_pods_spec_decides_on_the_replacement(pod, outage, because, remedy):
    assert_cause(cause_of(a_site(), pod=pod), outage, because, remedy)


@pytest.mark.parametrize(
    ("spec", "tolerations", "outage"),
    [
        ({"unschedulable": True}, [], "until repair"),
        ({"taints": [{"key": "use", "value": "db", "effect": "NoSchedule"}]}, [{"key": "use", "value": "web"}], "until repair"),
        ({"taints": [{"key": "use", "value": "db", "effect": "NoSchedule"}]}, [{"key": "use", "value": "db"}], "minutes"),
        ({"taints": [{"key": "use", "effect": "PreferNoSchedule"}]}, [], "minutes"),
    ],
)
def test_another_node_must_accept_the_pod(spec, tolerations, outage):
    site = a_site(nodes=2)
    site.find("Node")[0]["spec"] = spec
    assert str(cause_of(site, pod={"tolerations": tolerations}).outage) == outage


@pytest.mark.parametrize(
    ("spec", "outage", "remedy"),
    [
        ({}, "minutes", SCALE),
        ({"strategy": {"type": "Recreate"}}, "minutes", "two copies must not run"),
        ({"replicas": 3}, "minutes", "not ready"),
        ({"template": {"spec": {"nodeName": "n2"}}}, "until repair", "another node"),
    ],
)
def test_the_deployment_is_named_and_its_spec_respected(spec, outage, remedy):
    site = a_site()
    site.deployment("app", **spec)
    cause = cause_of(site)
    assert_cause(cause, outage, "one Pod", remedy)
    assert cause.workload == "Deployment default/app"


@pytest.mark.parametrize("owner", ["StatefulSet", "DaemonSet", "Cluster", None])
def test_only_a_deployment_is_replaced_and_scaled(owner):
    cause = cause_of(a_site(), owner=owner)
    assert str(cause.outage) == "until repair"
    assert SCALE not in cause.remedy


def test_a_route_names_its_own_workload_and_the_remedies_name_the_controller_too():
    site = a_site()
    address = site.load_balancer("traefik", on=["n1"])
    site.ingress("wiki", address, on=["n2"], pod={"volumes": [NFS]})
    predicted = site.forecast()
    assert predicted.rows[0].because == "wiki has one Pod, and a volume that can move"
    targets = {remedy.partition(".")[0]: list(map(str, subjects)) for remedy, subjects in predicted.remedies.items()}
    assert targets == {
        "Run Pods on two nodes": ["deployment/traefik"],
        "Do not add replicas, which would share its data": ["deployment/wiki"],
    }


def test_a_longer_outage_does_not_hide_what_is_unknown():
    site = a_site()
    site.ingress("wiki", site.load_balancer("traefik", on=["n1"]), on=[])
    assert re.fullmatch("traefik has one Pod; .* leads to no Pod now", site.forecast().rows[0].because)


def test_fifty_routes_fit_about_one_screen_with_the_worst_first(capsys, monkeypatch):
    site = a_site()
    address = site.load_balancer("traefik")
    for number in range(50):
        name = f"application-{number}"
        volumes = [[], [NFS], [{"hostPath": {"path": "/srv"}}]][number % 3]
        site.ingress(name, address, on=[site.nodes[number % 2]], pod={"volumes": volumes})
    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    render_forecast(site.forecast(), None, "text")
    lines = capsys.readouterr().out.splitlines()
    assert len(lines) <= 36
    assert max(map(len, lines)) <= 80
    assert lines[1].startswith("until repair")
    render_forecast(site.forecast(), None, "wide")
    assert capsys.readouterr().out.count("ingress/application-") == 50
