"""No test reaches the host's network.

Here the "host" is a namespace of its own, with a veth pair and an address in 192.0.2.0/24.
"""

import os
import re
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.marks import system

ROOT = Path(__file__).parents[2]
HOST = """
ip link set lo up
ip link add lan0 up type veth peer name switch0
ip link set switch0 up
ip address add 192.0.2.2/24 dev lan0
ip address add 2001:db8::2/64 dev lan0 nodad
exec "$@"
"""
SAMPLE = """
import socket, subprocess, sys
import pytest
from tests.support.isolation import host_network

def send(ip, family=socket.AF_INET):
    with socket.socket(family, socket.SOCK_DGRAM) as sender:
        sender.sendto(b"", (ip, 9))

def test_loopback():
    send("127.0.0.1")
    send("::1", socket.AF_INET6)

@pytest.mark.installs
def test_download():
    with host_network():
        send("192.0.2.1")

def test_unmarked_download():
    test_download()

def test_ipv4():
    send("192.0.2.1")

def test_ipv6():
    send("2001:db8::1", socket.AF_INET6)

def test_packet_socket():
    with socket.socket(socket.AF_PACKET, socket.SOCK_RAW) as sender:
        sender.bind(("lan0", 0))

def test_child():
    subprocess.check_call([sys.executable, "-c", "from socket import *; socket(type=SOCK_DGRAM).connect(('192.0.2.1', 9))"])

def test_caught_error():
    with pytest.raises(OSError):
        send("192.0.2.1")
"""
ESCAPES = {"unmarked_download", "ipv4", "ipv6", "packet_socket", "child"}


@pytest.mark.needs("root")
def test_tests_have_only_loopback():
    assert "lo" in dict(socket.if_nameindex()).values()
    assert subprocess.check_output(["ip", "route"]) == b""
    assert Path("/proc/self/ns/net").readlink() != Path(f"/proc/{os.getppid()}/ns/net").readlink()


@system
@pytest.mark.needs("root")
@pytest.mark.parametrize(
    ("wrapper", "failing"),
    [([], ESCAPES), (["setpriv", "--bounding-set=-sys_admin", "--inh-caps=-sys_admin"], {*ESCAPES, "caught_error"})],
    ids=["namespace", "guard"],
)
def test_a_test_that_reaches_for_the_lan_fails(tmp_path, wrapper, failing):
    (tmp_path / "test_sample.py").write_text(SAMPLE)
    on_host = ["unshare", "--net", "sh", "-ec", HOST, "-", *wrapper]
    command = [*on_host, sys.executable, "-m", "pytest", "-v", "--tb=line", "-p", "tests.support.isolation"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
    done = subprocess.run(command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    assert set(re.findall(r"::test_(\w+) FAILED", done.stdout)) == failing, done.stdout + done.stderr
    assert {"loopback", "download"} <= set(re.findall(r"::test_(\w+) PASSED", done.stdout))


def test_benchmarks_start_only_through_the_command_that_leaves_the_hosts_network():
    sources = (ROOT / "lab" / "bench").rglob("*.py")
    programs = {path.name: text for path in sources if '__name__ == "__main__"' in (text := path.read_text())}
    assert programs.keys() == {"__main__.py"}
    assert re.search(r"^ +leave_host_network\(\)$", programs["__main__.py"], re.MULTILINE)
