"""What `make deploy` refuses before it changes anything, and the commands that it chooses for each kind of node."""

import socket
from ipaddress import ip_interface

import pytest
import yaml

from tools.deploy import (
    ingress,
    installation,
    local_cluster,
    nodes,
    options,
    plan,
    pool,
    registry,
    rollout,
    services,
    ssh,
    subnets,
)
from tools.deploy.cluster import Cluster
from tools.deploy.shell import DeployError
from tools.release.product import ROOT

HELM = {"meta.helm.sh/release-name": "lb"}


def node(name="n1", ip="192.0.2.11", *, ready="True", labels=None, provider="", **info):
    status = {
        "conditions": [{"type": "Ready", "status": ready}],
        "addresses": [{"type": "InternalIP", "address": ip}],
        "nodeInfo": {"architecture": "amd64", "operatingSystem": "linux", "kubeletVersion": "v1.34.3"} | info,
    }
    return nodes.parse({"metadata": {"name": name, "labels": labels or {}}, "spec": {"providerID": provider}, "status": status})


def host(name, *addresses, is_root=True):
    return ssh.Host(f"to-{name}", name, is_root, tuple(map(ip_interface, addresses)))


def speaker(image, variable="METALLB_NODE_NAME", **metadata):
    container = {"name": "speaker", "image": image, "env": [{"name": variable}]}
    return {
        "apiVersion": "apps/v1",
        "kind": "DaemonSet",
        "metadata": {"name": "speaker", "namespace": "net"} | metadata,
        "spec": {"template": {"spec": {"containers": [container]}}},
    }


def service(ip, *ports):
    return {
        "metadata": {"name": "web", "namespace": "shop"},
        "spec": {"ports": [{"protocol": "TCP"} | port for port in ports]},
        "status": {"loadBalancer": {"ingress": [{"ip": ip}]}},
    }


def refusal(check, *arguments):
    with pytest.raises(DeployError) as error:
        check(*arguments)
    return f"{error.value.cause}\n{error.value.remedy}"


@pytest.mark.parametrize(
    "flags", [["--registry=example.org", "--nodes=n1"], ["--ingress=traefik"], ["--builder=kaniko"], ["--subnet=lan"]]
)
def test_a_bad_variable_is_named(flags):
    variable = flags[0].partition("=")[0].removeprefix("--").upper()
    assert variable in refusal(options.parse, flags)


@pytest.mark.parametrize("unfit", [{"ready": "Unknown"}, {"architecture": "riscv64"}])
def test_an_unfit_node_must_be_skipped(unfit):
    cluster = [node(), node("n2", **unfit), node("n3"), node("w1", operatingSystem="windows", ready="False")]
    assert "SKIP_NODES='n3 n2'" in refusal(nodes.chosen, cluster, ["n3"])
    assert nodes.names(nodes.chosen(cluster, ["n2"])) == "n1, n3"


@pytest.mark.parametrize(
    ("workload", "expected"),
    [
        (speaker("quay.io/metallb/speaker:v0.15.2", annotations=HELM), "migrate-from-metallb.md"),
        (speaker("mirror.example.org/speaker:1"), "migrate-from-metallb.md"),
        (speaker("localhost/metallb-py:1"), "without a Helm release"),
        (speaker("localhost/metallb-py:1", annotations=HELM, labels={installation.FLUX_LABEL: "lb"}), "Flux"),
    ],
)
def test_an_installation_of_another_kind_is_left_alone(workload, expected):
    assert expected in refusal(installation.owner, [workload])


def test_an_existing_release_is_found_under_any_name():
    release = installation.owner([speaker("mirror.example.org/lb:1", "METALLB_NAMESPACE", annotations=HELM)])
    assert (release.name, release.namespace) == ("lb", "net")


def test_only_a_finished_release_of_our_chart_is_upgraded():
    entry = {"name": "lb", "namespace": "net", "chart": "metallb-py-0.10.0", "status": "failed", "revision": "3"}
    installation.require_upgradable(entry)
    assert "sh.helm.release.v1.lb.v3" in refusal(installation.require_upgradable, entry | {"status": "pending-upgrade"})
    assert "migrate" in refusal(installation.require_upgradable, entry | {"chart": "metallb-0.15.2"})


@pytest.mark.parametrize("name", ["https://example.org", "account", "example.org/team:v1"])
def test_a_malformed_registry_is_rejected(name):
    assert "is not the name of a registry" in refusal(registry.prepare, name, "")


def test_an_unreachable_registry_is_rejected():
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        name = f"127.0.0.1:{closed.getsockname()[1]}"
        assert f"{name} is unreachable" in refusal(registry.prepare, name, "")


def test_hosts_are_matched_to_nodes_by_address():
    wanted = [node(), node("n2", "192.0.2.12")]
    logins = ssh.matched([host("b", "192.0.2.12/24"), host("n1")], wanted, [])
    assert {login.node.name: login.host.name for login in logins} == {"n1": "n1", "n2": "b"}
    assert "NODES lacks n2" in refusal(ssh.matched, [host("n1", "192.0.2.11/24")], wanted, [])


def test_a_host_of_another_cluster_with_the_same_name_shows_a_wrong_context():
    assert "CONTEXT=" in refusal(ssh.matched, [host("n1", "198.51.100.11/24")], [node()], [])


def test_kind_and_minikube_are_recognized_by_their_nodes():
    assert local_cluster.load_command(node(provider="kind://podman/dev/dev-worker"))[-2:] == ("--name", "dev")
    assert local_cluster.load_command(node(labels={"minikube.k8s.io/name": "dev"}))[:3] == ("minikube", "--profile", "dev")
    assert local_cluster.load_command(node(provider="k3s://n1")) == ()


def test_a_pool_must_lie_in_a_subnet_of_the_nodes():
    lan = subnets.estimate([node(ip="10.1.0.11")], [])
    pool.require_in_lan(pool.parse(["10.1.0.20-10.1.0.39", "10.1.0.64/28", "10.1.0.99"]), lan)
    for outside in ("10.1.1.0/28", "10.1.0.250-10.1.1.5", "2001:db8::/120"):
        assert "10.1.0.0/24" in refusal(pool.require_in_lan, pool.parse([outside]), lan)


def test_this_machine_knows_the_size_of_a_subnet_that_it_shares_with_the_nodes():
    listing = """1: lo    inet 127.0.0.1/8 scope host lo\\       valid_lft forever preferred_lft forever
2: eth0    inet 10.1.0.3/16 brd 10.1.255.255 scope global dynamic eth0\\       valid_lft 86000sec
3: wlan0    inet 10.2.0.3/16 scope global wlan0\\       valid_lft forever"""
    lan = subnets.estimate([node(ip="10.1.0.11")], subnets.parse_addresses(listing))
    assert list(map(str, lan.networks)) == ["10.1.0.0/16"]


def test_a_pool_may_change_unless_a_service_would_lose_its_ip():
    ours = {"metadata": {"name": "default"}, "spec": {"addresses": ["192.0.2.20-192.0.2.39"]}}
    other = {"metadata": {"name": "other"}, "spec": {"addresses": ["192.0.2.64/28"]}}
    existing = ([ours, other], [service("192.0.2.30"), service("192.0.2.65")])
    pool.require_no_conflict(pool.parse(["192.0.2.30-192.0.2.63"]), *existing)
    assert "Service shop/web" in refusal(pool.require_no_conflict, pool.parse(["192.0.2.31-192.0.2.63"]), *existing)
    assert "pool other" in refusal(pool.require_no_conflict, pool.parse(["192.0.2.0/24"]), *existing)


@pytest.mark.parametrize(
    ("addresses", "kind", "spec", "verbs"),
    [
        (None, "BGPAdvertisement", {}, ["apply", "apply"]),
        (None, "L2Advertisement", {}, ["apply"]),
        ("192.0.2.32/28", "BGPAdvertisement", {"ipAddressPools": ["default"]}, []),
        ("192.0.2.32/28", "L2Advertisement", {"ipAddressPools": ["other"]}, ["apply"]),
        ("192.0.2.32/29", "L2Advertisement", {"ipAddressPoolSelectors": [{"matchLabels": {"zone": "dmz"}}]}, ["patch"]),
    ],
)
def test_an_existing_pool_keeps_its_other_fields_and_its_advertisements(tmp_path, monkeypatch, addresses, kind, spec, verbs):
    monkeypatch.chdir(tmp_path)
    pool.FILE.parent.mkdir(parents=True)
    pools = [{"metadata": {"name": "default"}, "spec": {"addresses": [addresses]}}] if addresses else []
    advertisement = {"kind": kind, "metadata": {"name": "mine"}, "spec": spec}
    commands = pool.prepare(Cluster("lab"), "net", pool.parse(["192.0.2.32-192.0.2.47"]), pools, [advertisement])
    assert [command[1] for command in commands] == verbs
    assert any("/pool-" in str(command[3]) for command in commands) == (not pools)


def test_a_change_of_the_pool_waits_for_the_webhook_but_not_after_its_refusal(tmp_path):
    def kubectl_that_fails_once(message):
        return ["sh", "-c", 'test -e "$0" || { touch "$0"; echo "$1" >&2; exit 1; }', str(tmp_path / message), message]

    pool.apply(kubectl_that_fails_once("failed calling webhook"))
    assert "Correct POOL" in refusal(pool.apply, kubectl_that_fails_once("denied the request"))


def test_the_bundle_does_not_take_the_service_of_an_installation_with_another_class():
    theirs = {"kind": "Service", "metadata": {"name": ingress.NAME, "labels": {"app.kubernetes.io/instance": "upstream"}}}
    assert "Omit INGRESS" in refusal(ingress.require_no_other, [theirs])


def test_the_bundle_replaces_only_itself():
    bundle = (ROOT / ingress.BUNDLE / "20-controller.yaml").read_text()
    ours = next(yaml.safe_load_all(bundle))
    ingress.require_no_other(yaml.safe_load_all(bundle))
    assert ingress.IMAGE in bundle
    ours["metadata"]["labels"]["app.kubernetes.io/instance"] = "upstream"
    assert "Omit INGRESS" in refusal(ingress.require_no_other, [ours])


def test_only_failed_pulls_of_this_build_count():
    def pod(name, image, reason):
        container = {"image": image, "state": {"waiting": {"reason": reason}}}
        return {"metadata": {"name": name}, "spec": {"nodeName": "n1"}, "status": {"containerStatuses": [container]}}

    pods = [pod("a", "lb:old", "ErrImagePull"), pod("b", "lb:new", "ContainerCreating"), pod("c", "lb:new", "ImagePullBackOff")]
    assert [pull.pod for pull in rollout.failed_pulls(pods, "lb:new")] == ["c"]


@pytest.mark.parametrize(
    ("ip", "ports", "command"),
    [
        ("192.0.2.20", [{"port": 443}, {"port": 80}], "curl http://192.0.2.20/"),
        ("2001:db8::20", [{"port": 3000, "name": "http"}], "curl 'http://[2001:db8::20]:3000/'"),
        ("192.0.2.20", [{"port": 80, "protocol": "UDP"}, {"port": 22}], ""),
    ],
)
def test_curl_is_suggested_only_for_http(ip, ports, command):
    assert services.curl_command(service(ip, *ports)) == command


def test_a_stall_is_announced_only_for_a_skipped_node_that_is_down_and_has_a_speaker(capsys):
    edge = {"edge": "a"}
    nodes.warn_of_stall([node("n1", labels=edge), node("n2", ready="Unknown")], edge)
    assert not capsys.readouterr().out
    nodes.warn_of_stall([node("n3", ready="Unknown", labels=edge)], edge)
    warning = capsys.readouterr().out
    assert "n3 is down" in warning
    assert "LB155" in warning


@pytest.mark.parametrize("arguments", [[], ["--nodes=n1"]])
def test_talos_is_not_sent_to_ssh(arguments):
    with pytest.raises(DeployError, match="no SSH") as stop:
        plan.find_destination(options.parse(arguments), [node(osImage="Talos (v1.12.0)")], installation.Release())
    assert "REGISTRY=" in stop.value.remedy
