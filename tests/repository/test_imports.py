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
    "speaker": BOTH | {"speaker", "memberlist", "msgpack", "pyroute2"},
}
OURS = {"config", "metallb_py"}


def run_program(name, *arguments):
    """Run a file of programs/ in a new interpreter, which has imported nothing yet."""
    command = [sys.executable, "-m", f"tests.repository.programs.{name}", *arguments]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result


@pytest.mark.parametrize("daemon", sorted(ALLOWED))
def test_daemon_imports_only_allowed_modules(daemon: str) -> None:
    result = run_program("import_module", f"{daemon}.run")
    packages, mebibytes = json.loads(result.stdout)
    print(f"{daemon} starts with {mebibytes} MiB: {', '.join(packages)}")  # noqa: T201 - The bill is part of the report.
    loaded = {name for name in packages if not name.startswith("_")}
    assert loaded - OPTIONAL - OURS == ALLOWED[daemon]


def test_the_bgp_container_loads_no_large_standard_module() -> None:
    code = "import sys, speaker.spawner, metallb_py.bootstrap.sockets; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-S", "-c", code], cwd=ROOT, text=True).split()
    assert not {"asyncio", "pathlib", "re", "typing"}.intersection(loaded)


PARTS = {
    "fast failover": ("speaker.fast_failover",),
    "traffic steering": ("speaker.steering",),
    "direct server return": ("speaker.steering.forwarding.direct_return",),
    "the return path": ("speaker.return_path",),
    "BFD": ("speaker.bfd", "speaker.bgp.sessions.bfd_gate", "speaker.bgp.sessions.bfd_watch"),
    "the metrics certificate": ("cryptography.x509",),
}


def parts_among(modules):
    return {part for part, prefixes in PARTS.items() if any(module.startswith(prefixes) for module in modules)}


def test_a_speaker_loads_no_optional_part_that_is_off() -> None:
    result = run_program("assemble_speakers")
    default, recommended, everything = map(set, json.loads(result.stderr.splitlines()[-1]))
    assert parts_among(default) == set()
    assert parts_among(recommended) == {"fast failover", "traffic steering"}
    assert parts_among(everything) == PARTS.keys() - {"the metrics certificate"}
    # A library that a running speaker imported would stall its event loop.
    packages = {module.partition(".")[0] for module in everything - recommended}
    assert packages <= OURS | {"speaker"}
