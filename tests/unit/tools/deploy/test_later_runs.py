"""What keeps a repeated or mistyped `make deploy` from doing harm."""

import json
import os
from pathlib import Path

import pytest

from tools.deploy import announcements, ignored, installation, nodes, options, pool, records, shell, spelling, values
from tools.deploy.announcements import Announcement
from tools.deploy.cluster import Cluster
from tools.deploy.installation import Release
from tools.deploy.shell import DeployError


def entries(text):
    return options.parse([f"--pool={text}"]).pool


@pytest.mark.parametrize(
    "text",
    [
        "192.0.2.32 - 192.0.2.47",
        "192.0.2.32-47",
        "\u201c192.0.2.32\u2013192.0.2.47\u201d",
        '["192.0.2.32/28"]',
        "  - 192.0.2.32/28\r\n",
    ],
)
def test_a_pool_is_taken_as_people_type_it(text):
    assert pool.shown(pool.parse(entries(text))) == "192.0.2.32-192.0.2.47 (16 IPs)"


def test_nodes_are_taken_from_kubectl():
    assert options.parse(["--nodes=node/n1\nnode/n2, root@n3"]).nodes == ["n1", "n2", "root@n3"]


@pytest.mark.parametrize("text", ["192.0.2.200/28", "2001:db8::10/64", "192.0.2.20 192.0.2.39"])
def test_an_ambiguous_pool_is_refused_unless_it_exists(text, capsys):
    with pytest.raises(DeployError, match=text):
        pool.require_unambiguous(entries(text), [])
    pool.require_unambiguous(entries(text), pool.parse(entries(text)))
    assert "WARNING" in capsys.readouterr().out


def test_a_new_range_may_not_span_a_node():
    node = nodes.parse({"metadata": {"name": "n1"}, "status": {"addresses": [{"type": "InternalIP", "address": "192.0.2.11"}]}})
    lan = pool.parse(["192.0.2.0/24"])
    with pytest.raises(DeployError, match="node n1"):
        pool.require_no_node(lan, [], [node])
    pool.require_no_node(lan, lan, [node])
    pool.require_no_node(pool.parse(["192.0.2.11"]), [], [node])


@pytest.mark.parametrize("last", [["192.0.2.20-39"], None])
def test_an_edited_pool_is_not_overwritten(last):
    applied = {"spec": {"addresses": ["192.0.2.20-192.0.2.39"]}}
    metadata = {"annotations": {"kubectl.kubernetes.io/last-applied-configuration": json.dumps(applied)}}
    edited = {"metadata": metadata, "spec": {"addresses": ["192.0.2.20-192.0.2.29", "192.0.2.31-192.0.2.39"]}}
    assert pool.keeps_its_edit(edited, pool.parse(["192.0.2.20-39"]), last)
    ours = {"manager": "make-deploy", "fieldsV1": {"f:spec": {"f:addresses": {}}}}
    for untouched in ({"generation": 1}, {"managedFields": [ours]}):
        assert not pool.keeps_its_edit(applied | {"metadata": metadata | untouched}, pool.parse(["192.0.2.20-29"]), last)
    with pytest.raises(DeployError, match="set elsewhere"):
        pool.keeps_its_edit(edited, pool.parse(["192.0.2.20-49"]), last)


def test_an_unedited_range_without_a_record_may_grow_but_not_shrink():
    existing = {"metadata": {"generation": 1}, "spec": {"addresses": ["192.0.2.20-192.0.2.39"]}}
    assert not pool.keeps_its_edit(existing, pool.parse(["192.0.2.20-49"]), None)
    with pytest.raises(DeployError, match="set elsewhere"):
        pool.keeps_its_edit(existing, pool.parse(["192.0.2.20-29"]), None)


@pytest.mark.parametrize(
    ("manager", "applied"), [("kubectl-client-side-apply", "192.0.2.20-192.0.2.29"), ("make-deploy", "192.0.2.20-192.0.2.39")]
)
def test_a_shrunk_pool_does_not_grow_back_without_a_record(manager, applied):
    metadata = {
        "generation": 2,
        "annotations": {"kubectl.kubernetes.io/last-applied-configuration": json.dumps({"spec": {"addresses": [applied]}})},
        "managedFields": [{"manager": manager, "fieldsV1": {"f:spec": {"f:addresses": {}}}}],
    }
    shrunk = {"metadata": metadata, "spec": {"addresses": ["192.0.2.20-192.0.2.29"]}}
    with pytest.raises(DeployError, match="set elsewhere") as stop:
        pool.keeps_its_edit(shrunk, pool.parse(["192.0.2.20-39"]), None)
    assert "OVERWRITE=POOL" in stop.value.remedy
    assert not pool.keeps_its_edit(shrunk, pool.parse(["192.0.2.20-29"]), None)


@pytest.mark.parametrize("name", ["DRYRUN", "dry_run", "DRY_RNU", "KUBE_CONTEXT", "CONTXT", "VALUES_FILE", "INGRES", "POOLS"])
def test_a_misspelled_variable_is_refused_before_and_after_make(name):
    with pytest.raises(DeployError, match=name):
        options.parse([f"--make-variables=NODES {name}"])
    with pytest.raises(DeployError, match=name):
        spelling.require_none_in({name: "1"}, "lab")


def test_the_variables_of_other_programs_pass():
    typed = ["--make-variables=KUBECONFIG PYTHON3 https_proxy DOCKER_HOST", "--make-goals=clean deploy docs"]
    assert options.parse(typed) == options.parse([])
    others = {"KUBE_CONTEXT": "lab", "INGRESS_IP": "a", "DOCKER_CONTEXT": "a", "ZPOOL": "a", "CTX": ".", "DRY": "0"}
    with pytest.raises(DeployError, match="DRYRUN is set"):  # The error is about the first misspelling.
        spelling.require_none_in(others | {"DRYRUN": "1"}, "lab")


@pytest.mark.parametrize(
    "name", ["recomended", "recommended", "speaker.nodeHealth.enabled", "\xa0\xa0enabled", "rbac.asking:true"]
)
def test_a_mistaken_key_stops_the_run_unless_the_release_has_it(name, capsys):
    with pytest.raises(DeployError, match="would ignore"):
        ignored.report([name], [name], values.DEFAULT_FILE)
    ignored.report([name], [], values.DEFAULT_FILE)
    assert "WARNING" in capsys.readouterr().out


def test_a_key_of_metallbs_chart_gets_only_a_warning(capsys):
    ignored.report(["speaker.frr.image", "\x1b[2J"], ["speaker.frr.image.tag"], values.DEFAULT_FILE)
    assert "speaker.frr.image, \\x1b[2J" in capsys.readouterr().out


def test_a_copied_file_belongs_to_the_cluster_that_it_was_deployed_to(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    file = values.Values(values.DEFAULT_FILE, "rbac: {asking: true}")
    records.store(tmp_path / file.file, "test").write(records.Record())
    with pytest.raises(DeployError, match="another cluster"):
        values.require_same_cluster(file, Release(), "production", records.store(file.file, "production").clusters())
    assert not records.store(Path("other.yaml"), "production").clusters()


def test_a_downgrade_is_called_one():
    assert installation.headline(Release(exists=True, version="0.10.0"), "0.9.0").startswith("DOWNGRADE")
    assert installation.headline(Release(exists=True, version="0.9.0"), "0.10.0").startswith("Upgrade")


def test_a_service_is_lost_only_if_it_is_worse_than_before():
    good = Announcement(frozenset({"192.0.2.20"}), "Announced")
    moved = Announcement(frozenset({"192.0.2.21"}), "Announced")
    broken = Announcement(good.addresses, "Broken")
    before = {"same": good, "silent": good, "moved": good, "breaks": good, "stays broken": broken, "heals": broken}
    now = {"same": good, "moved": moved, "breaks": broken, "stays broken": broken, "heals": good}
    assert announcements.lost(before, now) == ["silent", "moved", "breaks"]


def test_every_part_of_an_advised_command_names_the_cluster(monkeypatch):
    monkeypatch.setenv("KUBECONFIG", "/my files/k3s")
    advice = Cluster("a b").advice("`kubectl patch x && kubectl wait x; lbctl doctor` or `helm get values x > file`, `ssh n1`")
    assert advice.count("'--context=a b' '--kubeconfig=/my files/k3s'") == 3
    assert advice.endswith("'--kube-context=a b' '--kubeconfig=/my files/k3s' get values x > file`, `ssh n1`")


def test_ctrl_c_waits_for_a_command_that_must_finish(tmp_path):
    with pytest.raises(KeyboardInterrupt):
        shell.run_to_the_end(["sh", "-c", f"kill -INT {os.getpid()}; sleep 0.5; touch {tmp_path}/done"], "", "")
    assert (tmp_path / "done").exists()
