"""The daemons import exactly these third-party packages. Each costs memory: see docs/development/memory.md."""

import json
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
AIOHTTP = {"aiohappyeyeballs", "aiohttp", "aiosignal", "attr", "frozenlist", "idna", "multidict", "propcache", "yarl"}
BOTH = AIOHTTP | {"cryptography", "msgspec", "prometheus_client", "structlog", "typing_extensions", "yaml"}
OPTIONAL = {"rich", "pygments"}  # structlog loads them where they are; an image does not have them.
ALLOWED = {
    "controller": BOTH | {"controller"},
    "speaker": BOTH | {"speaker", "memberlist", "metallb_kernel", "msgpack", "pyroute2"},
}
OURS = {"bootstrap", "config", "kube", "telemetry"}


@pytest.mark.parametrize("daemon", sorted(ALLOWED))
def test_daemon_imports_only_allowed_modules(daemon: str) -> None:
    code = (
        "import sys\n"
        "before = {*sys.modules, *sys.stdlib_module_names}\n"
        f"import {daemon}.run, json\n"
        "found = {name.split('.')[0] for name, one in sys.modules.items() if getattr(one, '__file__', None)} - before\n"
        "rss = next(line for line in open('/proc/self/status') if line.startswith('VmRSS'))\n"
        "print(json.dumps([sorted(found), int(rss.split()[1]) // 1024]))"
    )
    result = subprocess.run([sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=True)
    found, mebibytes = json.loads(result.stdout)
    print(f"{daemon} starts with {mebibytes} MiB: {', '.join(found)}")  # noqa: T201 - The bill is part of the report.
    loaded = {name for name in found if not name.startswith("_")}
    assert loaded - OPTIONAL - OURS == ALLOWED[daemon]


def test_the_bgp_container_loads_no_large_standard_module() -> None:
    code = "import sys, speaker.spawner, bootstrap.sockets; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-S", "-c", code], cwd=ROOT, text=True).split()
    assert not {"asyncio", "pathlib", "re", "typing"}.intersection(loaded)
