from __future__ import annotations

import io
import json
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
import yaml

from config.compile import compile_config
from config.dangling import DANGLING, UNANNOUNCED
from config.problem import Problem, Severity
from lbctl.__main__ import main
from lbctl.check.validate import check
from lbctl.commands.generate import ROOT
from lbctl.documents import Document
from lbctl.gitops.repository import LEFT_OUT
from lbctl.options import EXIT_ERROR, EXIT_PROBLEM
from tests.support.builders import a_pool_document, an_l2_document
from tests.support.config.objects import ROWS, Row, document

EXAMPLES = ROOT / "docs" / "examples"


def written(folder: Path, name: str, *documents: Any) -> str:
    path = folder / name
    path.write_text(yaml.safe_dump_all(documents), encoding="utf-8")
    return str(path)


def test_our_examples_are_valid(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["check", str(EXAMPLES)]) == 0
    said = capsys.readouterr().out
    assert "10 objects, 0 errors, 2 warnings" in said
    assert "v1beta1 BGPPeer is deprecated" in said


def test_problems_name_their_file(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    everything = an_l2_document("all")
    one = written(
        tmp_path, "one.yaml", a_pool_document("a", ["10.0.0.0/24"]), None, a_pool_document("b", ["10.0.0.1"]), everything
    )
    two = written(
        tmp_path, "two.yaml", a_pool_document("c", ["10.0.0.0/25"], created=1), an_l2_document("x", nodeSelectors=[{}, {}])
    )
    assert main(["check", one, two]) == 1
    lines = capsys.readouterr().out.splitlines()
    assert [line.partition(": invalid")[0].partition(": CIDR")[0].partition(": dup")[0] for line in lines[:-1]] == [
        f"{one}:22: error: IPAddressPool metallb-system/b: spec.addresses[0]",
        f"{two}:10: error: IPAddressPool metallb-system/c: spec.addresses[0]",
        f"{two}:22: error: L2Advertisement metallb-system/x: spec.nodeSelectors[1]",
    ]
    assert lines[-1] == "5 objects, 3 errors, 0 warnings"


def test_what_was_not_checked_is_counted_apart_from_the_warnings(tmp_path, capsys):
    file = written(tmp_path, "one.yaml", a_pool_document("a", ["${RANGE}"]), an_l2_document("all"))
    assert main(["check", file]) == 2
    reason, totals = capsys.readouterr().out.splitlines()
    assert ": not checked: IPAddressPool metallb-system/a: spec.addresses[0]: contains an unsubstituted" in reason
    assert totals == "2 objects, 0 errors, 0 warnings; 1 not checked"


def test_machine_readable_output(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = written(tmp_path, "one.yaml", a_pool_document("a", ["10.0.0.1"]))
    assert main(["check", "-o", "json", file]) == 1
    (problem,) = json.loads(capsys.readouterr().out)
    assert problem.keys() == {"file", "line", "object", "path", "code", "value", "message", "remedy", "severity", "not_checked"}
    assert (problem["file"], problem["path"], problem["value"]) == (file, "spec.addresses[0]", '"10.0.0.1"')
    assert main(["check", "-o", "json", written(tmp_path, "two.yaml", a_pool_document(), an_l2_document("all"))]) == 0
    assert json.loads(capsys.readouterr().out) == []


@pytest.mark.parametrize(
    ("document", "said"),
    [
        (
            {**a_pool_document(), "kind": "IPAdressPool"},
            "kind: metallb.io has no kind 'IPAdressPool' (did you mean IPAddressPool?)",
        ),
        ({**a_pool_document(), "kind": "AddressPool"}, "AddressPool became IPAddressPool"),
        (
            {**a_pool_document(), "apiVersion": "metallb.io/v1"},
            "apiVersion: IPAddressPool has no version 'metallb.io/v1' (use metallb.io/v1beta1)",
        ),
        ({"metadata": {"name": "x"}}, "is not a Kubernetes object"),
        ("text", "is not a Kubernetes object"),
        ({"helm_enabled": False, "metallb_enabled": True}, "has Kubespray's variables"),
        ({**a_pool_document(), "metadata": None}, "metadata.name: is required"),
        ({**a_pool_document(), "metadata": {"name": 5}}, "metadata.name: is required"),
    ],
)
def test_unrecognized_document_is_reported(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], document: Any, said: str
) -> None:
    assert main(["check", written(tmp_path, "x.yaml", document)]) == 1
    assert said in capsys.readouterr().out


def test_other_kinds_are_skipped_and_lists_expanded(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    many = {"apiVersion": "v1", "kind": "List", "items": [a_pool_document("a"), {"apiVersion": "v1", "kind": "Secret"}]}
    assert main(["check", written(tmp_path, "x.yaml", many)]) == 0
    assert "1 objects, 0 errors" in capsys.readouterr().out


def test_peer_conflicts_depend_on_given_nodes(tmp_path: Path) -> None:
    def a_peer(name: str, host: str) -> dict[str, Any]:
        selectors = [{"matchLabels": {"host": host}}]
        spec = {"myASN": 1, "peerASN": 2, "peerAddress": "192.0.2.1", "nodeSelectors": selectors}
        return {"apiVersion": "metallb.io/v1beta2", "kind": "BGPPeer", "metadata": {"name": name}, "spec": spec}

    peers = a_peer("one", "a"), a_peer("two", "b")
    nodes = [{"apiVersion": "v1", "kind": "Node", "metadata": {"name": host, "labels": {"host": host}}} for host in "ab"]
    both = {"apiVersion": "v1", "kind": "Node", "metadata": {"name": "c", "labels": {"host": "b", "other": "yes"}}}
    peers[0]["spec"]["nodeSelectors"] = [{"matchLabels": {"host": "a"}}, {"matchLabels": {"other": "yes"}}]
    assert main(["check", written(tmp_path, "peers.yaml", *peers)]) == 0
    assert main(["check", written(tmp_path, "apart.yaml", *peers, *nodes)]) == 0
    assert main(["check", written(tmp_path, "all.yaml", *peers, *nodes, both)]) == 1


def test_reads_stdin(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(json.dumps(a_pool_document("a", ["x"])).encode())))
    assert main(["check", "-"]) == 1
    assert capsys.readouterr().out.startswith("stdin:1: error: IPAddressPool metallb-system/a: spec.addresses[0]")


@pytest.mark.parametrize("text", ["a: [", None, b"\xff\xfe\xfd"])
def test_unreadable_file_is_an_error(tmp_path: Path, capsys: pytest.CaptureFixture[str], text: str | bytes | None) -> None:
    file = tmp_path / "x.yaml"
    if text is not None:
        file.write_bytes(text if isinstance(text, bytes) else text.encode())
    assert main(["check", str(file)]) == EXIT_ERROR
    assert f"lbctl: {file}" in capsys.readouterr().err


@pytest.mark.parametrize(
    "text", ["a: " + "9" * 5_000, "a: " + "[" * 990 + "]" * 990, "a: " + "[" * 100_000], ids=["long", "deep", "deeper"]
)
def test_unparsable_file_is_reported(text: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    file = tmp_path / "strange.yaml"
    file.write_text(f"{text}\n")
    assert main(["check", str(file)]) in {EXIT_ERROR, EXIT_PROBLEM}
    assert str(file) in "".join(capsys.readouterr())


@pytest.mark.parametrize("row", ROWS, ids=lambda row: row.title)
def test_validation_matches_the_daemons(row: Row) -> None:
    def summarize(problems: Iterable[Problem]) -> set[tuple[str, str]]:
        return {(one.path, one.message) for one in problems if one.code != "not-in-force"}

    found = [
        one.problem
        for one in check([Document("file", document(row))])
        if one.problem.code not in {DANGLING, UNANNOUNCED, LEFT_OUT}
    ]
    assert summarize(found) == summarize(compile_config([document(row)], {}, {}).problems)
    assert any(one.severity is Severity.ERROR for one in found) == (
        row.refused != "" and "unresolved" not in {one.code for one in found}
    )


@pytest.mark.parametrize("line", ["check -f A -f B", "check A -f B", "check -f A B", "-f A check B", "check -n lb A B"])
def test_files_may_follow_f_as_in_kubectl(line, tmp_path, capsys):
    files = {"A": written(tmp_path, "a.yaml", "text"), "B": written(tmp_path, "b.yaml", "text")}
    assert main([files.get(word, word) for word in line.split()]) == 1
    assert "2 errors" in capsys.readouterr().out


def test_no_file_is_an_error(capsys):
    assert main(["check"]) == 2
    assert "name a file" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("namespace", "flags", "remedy"),
    [
        ("", [], "set namespace: metallb-system, or pass metallb-py's namespace with --namespace"),
        ("", ["--namespace=lb"], None),
        ("lb", ["--namespace=lb"], None),
        ("default", ["--namespace=lb"], "set namespace: lb"),
    ],
)
def test_the_flag_for_the_namespace_is_advised_only_if_it_is_missing(namespace, flags, remedy, tmp_path, capsys) -> None:
    metadata = {"name": "lan", "namespace": namespace} if namespace else {"name": "lan"}
    file = tmp_path / "advertisement.json"
    file.write_text(json.dumps({"apiVersion": "metallb.io/v1beta1", "kind": "L2Advertisement", "metadata": metadata}))
    assert main(["check", *flags, "-o", "json", str(file)]) == 0
    remedies = [problem["remedy"] for problem in json.loads(capsys.readouterr().out) if problem["code"] == "namespace"]
    assert remedies == ([remedy] if remedy else [])
