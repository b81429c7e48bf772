"""The daemons in a container without a temporary directory."""

import ssl

import pytest

from metallb_py.kernel.netfilter import program
from metallb_py.telemetry.self_signed import self_signed
from metallb_py.telemetry.tls import load_from_memory


@pytest.fixture(autouse=True)
def no_temporary_directory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tempfile.tempdir", "/nonexistent")


def test_a_certificate_is_loaded_and_checked() -> None:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    certificate, key = self_signed()
    load_from_memory(context, certificate, key)
    _, other_key = self_signed()
    with pytest.raises(ssl.SSLError):
        load_from_memory(context, certificate, other_key)


async def test_a_program_gets_its_script_and_reports_its_error() -> None:
    with pytest.raises(program.ProgramError, match="sh: no such table"):
        await program.run("sh", script="echo 'Error: no such table' >&2; exit 1")
