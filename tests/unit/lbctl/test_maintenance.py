"""What `lbctl maintenance` changes on a Node, and what it leaves alone."""

import pytest

from config.model import EXCLUDE_LABEL as LABEL
from config.rules import MAINTENANCE
from lbctl.__main__ import main
from lbctl.commands.maintenance import node_patch
from lbctl.options import EXIT_ERROR

SET = {"metadata": {"labels": {LABEL: ""}, "annotations": {MAINTENANCE: "lbctl"}}}
TAKEN_BACK = {"metadata": {"labels": {LABEL: None}, "annotations": {MAINTENANCE: None}}}


@pytest.mark.parametrize(
    ("verb", "labels", "annotations", "patch"),
    [
        ("start", {"zone": "a"}, {}, SET),
        ("start", {LABEL: ""}, {}, {}),
        ("start", {LABEL: ""}, {MAINTENANCE: "lbctl"}, {}),
        ("stop", {LABEL: ""}, {MAINTENANCE: "lbctl"}, TAKEN_BACK),
        ("stop", {}, {MAINTENANCE: "lbctl"}, TAKEN_BACK),
        ("stop", {}, {}, {}),
    ],
)
def test_node_patch_is_minimal(
    verb: str, labels: dict[str, str], annotations: dict[str, str], patch: dict[str, object]
) -> None:
    assert node_patch(verb, "n1", labels, annotations) == patch


def test_manual_exclude_label_is_kept() -> None:
    why = node_patch("stop", "n1", {LABEL: ""}, {})
    assert isinstance(why, str)
    assert f"`kubectl label node n1 {LABEL}-`" in why


def test_missing_credentials_are_reported(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch, tmp_path: object
) -> None:
    monkeypatch.delenv("KUBECONFIG", raising=False)
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    assert main(["maintenance", "start", "n1"]) == EXIT_ERROR
    assert "no API server configured" in capsys.readouterr().err
