"""A real shell gives an advised command exactly the words that lbctl meant."""

import json
import re
import subprocess

import pytest

from lbctl.__main__ import main
from lbctl.output import advice, formats
from lbctl.output.shell import pasteable, shell_text
from tools.deploy.shell import make_variable

AWKWARD = [
    "",
    "two  spaces",
    "Ann's",
    '"quoted"',
    "$HOME",
    "$(touch made)",
    "`touch made`",
    "it's `odd",
    "a; kubectl get && helm list | lbctl pools",
    "it's; kubectl get",
    "http://[fd00::1]/a?b=c&d=*#e",
    "~",
    "wow!!",
    "{a,b}",
    "back\\slash",
    "line\nbreak\n",
    "\x1b[31m\t1",
    "größe\u202e",
    "not UTF-8 \udcff",
]


def words_in_bash(commands, folder):
    """Return the arguments that the programs get from each line. History expansion is on, as on a terminal."""
    programs = [f"{name}() {{ printf '%s\\0' \"$@\"; printf '\\1'; }}" for name in ("kubectl", "lbctl")]
    script = "\n".join(["set -o history -H", *programs, *commands, ""])
    done = subprocess.run(["bash", "--norc"], input=script.encode(), capture_output=True, cwd=folder, check=True, timeout=60)
    assert done.stderr == b""
    calls = done.stdout.decode(errors="surrogateescape").split("\1")[:-1]
    return [call.split("\0")[:-1] for call in calls]


@pytest.mark.parametrize("output", ["terminal", "json"])
def test_values_and_contexts_survive_the_output_and_the_shell(output, tmp_path):
    commands = []
    for value in AWKWARD:
        message = f"Run {pasteable('kubectl get {} {}', value, shell_text('-l {}', [value, value]))} now."
        with advice.for_cluster({"--context": value}):
            if output == "json":
                printed = json.loads(formats.format_data(message, output))
            else:
                printed = formats.wrap(formats.format_message(message), 40)
        commands.append(printed.split("`")[1])
    expected = [[f"--context={value}", "get", value, "-l", value, value] for value in AWKWARD]
    assert words_in_bash(commands, tmp_path) == expected
    assert list(tmp_path.iterdir()) == []


def test_make_gets_a_variable_unchanged(tmp_path):
    (tmp_path / "Makefile").write_text('all:\n\t@printf %s "$$VALUES"\n')
    name = "Ann's $lab $(shell touch made).yaml"
    command = f"make --no-print-directory {make_variable('VALUES', name)}"
    assert subprocess.check_output(["bash", "-c", command], cwd=tmp_path, text=True, timeout=60) == name


def test_a_table_keeps_a_command_on_one_line(monkeypatch):
    monkeypatch.setattr("sys.stdout.isatty", lambda: True)
    monkeypatch.setenv("COLUMNS", "80")
    command = pasteable("kubectl delete pod {} -n {}", "a-long-name" * 5, "shop")
    assert command in formats.format_table(["NAME", "REASON"], [["n" * 30, f"It is stuck, so run {command} now"]])


def test_a_stray_backtick_in_a_name_does_not_hide_the_command():
    with advice.for_cluster({"--context": "staging"}):
        assert advice.qualified("the path /a`b: run `lbctl status`").endswith("`lbctl --context=staging status`")


@pytest.mark.parametrize("name", ["Ann's $lab.yaml", "`id`.yaml", "-pool.yaml"])
def test_check_advises_converting_the_very_file(name, tmp_path, monkeypatch, capsys):
    monkeypatch.chdir(tmp_path)
    pool = {"apiVersion": "cilium.io/v2", "kind": "CiliumLoadBalancerIPPool", "metadata": {"name": "lan"}}
    (tmp_path / name).write_text(json.dumps(pool | {"spec": {"blocks": [{"cidr": "192.0.2.0/28"}]}}))
    main(["check", "--", name])
    (command,) = re.findall(r"lbctl migrate convert (?:\$?'.*'|[^\s)]+)", capsys.readouterr().out)[:1]
    ((*_, file),) = words_in_bash([command], tmp_path)
    assert not file.startswith("-")
    assert (tmp_path / file).samefile(tmp_path / name)
