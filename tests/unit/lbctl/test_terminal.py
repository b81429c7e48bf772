"""What a person sees on a terminal of 80 columns, and what a pipe still gets."""

import json
import os
import pty
import subprocess
import sys
from contextlib import suppress
from dataclasses import replace

import pytest

from lbctl.__main__ import main
from lbctl.analysis.doctor.checks import run_checks
from lbctl.output.formats import format_message, format_table
from lbctl.output.terminal import colour_status, guarded, progress
from tests.support.lbctl.clusters import a_cluster, a_pool, an_object
from tests.unit.lbctl.faults import FAULTS, cluster_with

STEERING = "\x1b]0;title\x07\x9b2J\r\u202e"
IPS = ["192.168.200.120", "2001:db8:1234:5678:9abc:def0:1234:5678"]


@pytest.fixture
def terminal(monkeypatch):
    """Returns a function that turns both streams into terminals. pytest replaces them between a fixture and its test."""

    def attach():
        for stream in (sys.stdout, sys.stderr):
            monkeypatch.setattr(stream, "isatty", lambda: True)

    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setenv("NO_COLOR", "1")
    return attach


@pytest.fixture
def lbctl(monkeypatch, capsys):
    def run(line, facts):
        monkeypatch.setattr("lbctl.facts.collect.collect_facts", lambda *_: facts)
        main(line.split())
        return capsys.readouterr().out

    return run


def test_doctor_only_counts_the_checks_of_a_healthy_cluster(terminal, lbctl):
    facts = cluster_with(proxy={"mode": "iptables"})
    statuses = [result["status"] for result in json.loads(lbctl("doctor -o json", facts))]
    terminal()
    assert lbctl("doctor", facts) == f"Checks: {statuses.count('OK')} passed, {statuses.count('SKIP')} skipped; -v lists all.\n"
    lines = lbctl("doctor -v", facts).splitlines()
    assert sum(line.startswith(("OK ", "SKIP ")) for line in lines) == len(statuses)


def test_doctor_counts_each_reason_for_not_checking(lbctl):
    *lines, last = lbctl("doctor", a_cluster(unread="Node")).splitlines()
    reasons = [line for line in lines if line.lstrip().startswith("not checked: ")]
    assert f"; {len(reasons)} not checked;" in last


@pytest.mark.parametrize("fault", FAULTS)
def test_doctor_names_the_problem_and_not_the_claim(fault, terminal, lbctl):
    code, facts = FAULTS[fault]
    terminal()
    shown = " ".join(lbctl("doctor -v", facts).split())
    assert f"{code}: " in shown
    for result in run_checks(facts):
        if result.findings:
            assert result.claim not in shown


def test_doctor_does_not_state_what_it_could_not_check(terminal, lbctl):
    terminal()
    assert "UNKNOWN  not verified: no node is in maintenance" in lbctl("doctor", a_cluster(unread="Node"))


@pytest.mark.parametrize("command", ["doctor", "doctor -v", "status", "explain svc/web", "who 192.0.2.10"])
def test_a_pipe_gets_the_words_of_a_terminal(command, terminal, lbctl):
    _, facts = FAULTS["port 7946 is closed to n3"]
    piped = lbctl(command, facts)
    terminal()
    assert lbctl(command, facts).split() == piped.split()


def test_status_marks_warnings_and_names_the_first_remedy(lbctl):
    _, facts = FAULTS["port 7946 is closed to n3"]
    facts = replace(facts, configuration=cluster_with(a_pool("more", "198.51.100.7/24")).configuration)
    shown = lbctl("status", facts)
    failures = shown.count("\nFAIL   LB")
    warnings = shown.count("\nWARN   LB")
    assert f"problems found: {failures}, warnings: {warnings}\n" in shown, shown
    assert "\nFAIL   LB055  " in shown
    assert "\nWARN   LB172  " in shown
    assert "7946" in shown


def test_status_says_that_a_ready_pod_is_on_a_silent_node(lbctl):
    _, facts = FAULTS["port 7946 is closed to n3"]
    assert "does not answer" not in lbctl("status", facts).partition("\n\n")[0]
    shown = lbctl("status", replace(facts, silent=frozenset({"n3"})))
    assert "3/3 ready, but 1 on a node whose speaker does not answer" in shown


def test_status_has_numbers_beside_its_prose(lbctl):
    data = json.loads(lbctl("status -o json", cluster_with()))
    assert data["Services"] == "1 total, 1 with an external IP, 1 announced"
    assert data["counts"]["Services"] == {"total": 1, "assigned": 1, "announced": 1, "unknown": 0}
    assert data["counts"]["speakers"] == {"total": 3, "ready": 3}
    assert json.loads(lbctl("status -o json", a_cluster(unread="Service")))["counts"]["Services"] is None


@pytest.mark.parametrize("ip", IPS)
@pytest.mark.parametrize("shape", ["{}", "{0},{0},{0},{0},{0},{0}", "https://[{}]:6443/" + "path/" * 20, "x" * 70 + "={}/32"])
def test_no_message_breaks_an_ip(ip, shape, terminal, capsys):
    terminal()
    for start in range(0, 80, 3):
        text = f"{'x' * start} {shape.format(ip)} end"
        with guarded():
            sys.stderr.write(text)
        for shown in (
            format_message(text, " " * 18),
            format_table(("CODE", "PROBLEM"), [("LB001", text)]),
            capsys.readouterr().err,
        ):
            assert shown.count(ip) == text.count(ip)
            assert max(map(len, shown.splitlines())) <= 80


def test_only_our_own_colours_reach_a_terminal(terminal, capsys, monkeypatch):
    terminal()
    monkeypatch.setenv("NO_COLOR", "")
    monkeypatch.setenv("TERM", "xterm")
    with guarded():
        sys.stdout.write(colour_status("FAIL \x1b[31mred\x1b[0m\r\n"))
    assert capsys.readouterr().out == "\x1b[31mFAIL\x1b[0m \\x1b[31mred\\x1b[0m\\r\n"


def test_text_is_also_escaped_while_a_spinner_is_shown(terminal, capsys, monkeypatch):
    terminal()
    monkeypatch.setenv("TERM", "xterm")
    with guarded(), progress("waiting"):
        sys.stdout.write(f"{STEERING}\n")
        sys.stderr.write(f"{STEERING}\n")
    shown = capsys.readouterr().err
    assert shown.count("\\x1b]0;title\\x07\\x9b2J\\r\\u202e") == 2
    assert "\\x1b[" not in shown


@pytest.mark.parametrize("command", ["check", "check -o json", "migrate convert"])
def test_a_file_cannot_steer_a_real_terminal(command, tmp_path):
    file = tmp_path / f"{STEERING}.json"
    pool = {"apiVersion": "metallb.io/v1beta1"} | an_object("AddressPool", STEERING, spec={STEERING: 1})
    file.write_text(json.dumps(pool))
    ours, theirs = pty.openpty()
    shown = b""
    with subprocess.Popen([sys.executable, "-m", "lbctl", *command.split(), file], stdout=theirs, stderr=theirs):
        os.close(theirs)
        with suppress(OSError):  # EIO: the program has ended.
            while chunk := os.read(ours, 4096):
                shown += chunk
    os.close(ours)
    text = shown.decode()
    assert "]0;title" in text
    assert text.replace("\r\n", "").isprintable()
    if "json" in command:
        assert json.loads(text)[0]["file"] == str(file)
