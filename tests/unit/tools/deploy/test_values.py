"""The values file of `make deploy`: no setting vanishes, and an upgrade turns none on."""

import json
from pathlib import Path

import pytest
import yaml

from tools.deploy import doctor, values
from tools.deploy.__main__ import main
from tools.deploy.installation import Release
from tools.deploy.shell import DeployError
from tools.release.product import CHART, ROOT


@pytest.fixture(autouse=True)
def clone(tmp_path, monkeypatch):
    (tmp_path / values.EXAMPLE).symlink_to(ROOT / values.EXAMPLE)
    monkeypatch.chdir(tmp_path)


def settings_for(release):
    return values.settings(values.read(values.DEFAULT_FILE, release, "a"))


def test_a_new_installation_starts_from_the_example():
    assert settings_for(Release()) == {"rbac.asking": True}


def test_the_chart_knows_every_value_of_the_example_and_has_it_off():
    defaults = values.flattened(yaml.safe_load((CHART / "values.yaml").read_text()))
    assert {defaults[name] for name in settings_for(Release())} == {False}


@pytest.mark.parametrize(
    ("old", "expected"),
    [
        ({}, {}),
        ({"image": {"repository": "example.org/metallb-py", "tag": "old"}}, {}),
        ({"image": {"tag": "old", "pullPolicy": "Never"}, "naming": "auto"}, {"image.pullPolicy": "Never", "naming": "auto"}),
    ],
)
def test_an_existing_release_starts_from_its_own_values(old, expected):
    start = values.read(values.DEFAULT_FILE, Release(exists=True, values=old), "a")
    assert values.settings(start) == expected
    assert "tag" not in json.dumps(yaml.safe_load(start.text))
    assert not values.DEFAULT_FILE.exists()


@pytest.mark.parametrize("text", ["y", "N", "1e3", "0o17", "089"])
def test_a_string_of_the_release_stays_a_string_for_helm(text):
    start = values.read(values.DEFAULT_FILE, Release(exists=True, values={"nameOverride": text}), "a")
    assert f"nameOverride: '{text}'" in start.text


def test_the_file_of_one_cluster_does_not_change_the_release_of_another():
    first = values.read(values.DEFAULT_FILE, Release(), "test")
    values.write(first.file, first.text)
    production = Release(exists=True, values={"naming": "auto"})
    again = values.read(values.DEFAULT_FILE, production, "production")
    with pytest.raises(DeployError, match=r"would change rbac\.asking in this one"):
        values.require_same_cluster(again, production, "production")
    values.require_same_cluster(again, production, "test")
    values.require_same_cluster(again, Release(), "recreated", may_install=True)
    values.require_same_cluster(again, Release(exists=True, values=yaml.safe_load(first.text)), "recreated")


def test_passwords_in_the_values_stay_private():
    values.write(values.DEFAULT_FILE, "")
    assert values.DEFAULT_FILE.stat().st_mode & 0o077 == 0


def test_an_image_without_a_registry_cannot_always_be_pulled():
    values.require_no_pull({"image.pullPolicy": "IfNotPresent"}, values.DEFAULT_FILE)
    with pytest.raises(DeployError, match="pullPolicy"):
        values.require_no_pull({"image.pullPolicy": "Always"}, values.DEFAULT_FILE)


def test_the_users_file_comes_first():
    values.DEFAULT_FILE.write_text("speaker: {bgp: no}")
    assert settings_for(Release()) == {"speaker.bgp": False}


def test_a_misspelled_file_is_not_replaced_by_the_example():
    with pytest.raises(DeployError, match=r"prod\.yaml"):
        values.read(Path("prod.yaml"), Release(), "a")


@pytest.mark.parametrize(
    ("text", "cause"),
    [
        ("speaker: {bgp: false}\nrbac: {}\nspeaker: {logLevel: debug}", "`speaker` in lines 1 and 3"),
        ("speaker:\n  memberlist: {}\n  memberlist: {}", "`speaker.memberlist` in lines 2 and 3"),
        ("speaker.logLevel: debug", "speaker: {logLevel: …}"),
        ("speaker: [", "not valid YAML"),
        ("- speaker", "not a mapping"),
    ],
)
def test_a_file_whose_settings_would_not_arrive_is_rejected(text, cause):
    values.DEFAULT_FILE.write_text(text)
    with pytest.raises(DeployError) as error:
        settings_for(Release())
    assert cause in f"{error.value.cause} {error.value.remedy}"


def test_only_the_values_that_solve_a_finding_waive_it():
    assert doctor.solved_codes(values.flattened(yaml.safe_load((CHART / "values.yaml").read_text()))) == set()
    assert doctor.solved_codes({"speaker.ignoreExcludeLB": True, "loadBalancerClass": "example.org/lb"}) == {"LB062", "LB065"}
    assert doctor.solved_codes({"speaker.memberlist.enabled": False}) == {"LB061", "LB134"}


def test_a_huge_file_is_refused_before_the_cluster_is_asked(capsys):
    values.DEFAULT_FILE.write_text("#" * 2**20)
    values.require_small(values.DEFAULT_FILE)
    values.DEFAULT_FILE.write_text("#" * (2**20 + 1))
    assert main([]) == 2
    assert "at most 1 MiB" in capsys.readouterr().err
