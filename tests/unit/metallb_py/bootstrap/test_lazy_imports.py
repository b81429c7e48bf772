"""Each test runs in a new interpreter, which has imported nothing yet."""

import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[4]
SPEAKER = """
import speaker.__main__
from metallb_py.bootstrap.lazy_imports import lazy_libraries
with lazy_libraries():
    import speaker.run
"""
STARTS = {"speaker": SPEAKER, "controller": "import controller.__main__", "api-ip": "import api_ip.__main__"}
with_lazy_imports = pytest.mark.skipif(sys.version_info < (3, 15), reason="lazy imports need Python 3.15")


def output_of(*parts: str) -> list[str]:
    code = "\n".join(["import sys", *parts])
    done = subprocess.run([sys.executable, "-W", "error", "-c", code], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.split()


@with_lazy_imports
@pytest.mark.parametrize("daemon", STARTS)
def test_only_libraries_are_lazy_and_their_unused_parts_stay_out(daemon):
    words = output_of(STARTS[daemon], "print(*sys.modules, '|', *sys.lazy_modules)")
    loaded, lazy = (set(names.split()) for names in " ".join(words).split("|"))
    assert not {"aiohttp.web_ws", "pyroute2.ndb.objects", "rich", "sqlite3", "unittest.case"} & loaded
    assert not {name.partition(".")[0] for name in lazy} & {"api_ip", "config", "controller", "metallb_py", "speaker"}


def test_the_process_is_as_before_afterwards():
    check = """
import gc, os
os.environ["SSL_CERT_FILE"] = "ours"
before = gc.get_threshold()
import controller.__main__
assert (os.environ["SSL_CERT_FILE"], gc.get_threshold()) == ("ours", before)
import rich.console, xml.dom.minidom
assert "xml.dom.minicompat" in sys.modules and "rich.markup" in sys.modules
"""
    output_of(check)


FAILURES = """
import asyncio, io, socket, warnings
from metallb_py.telemetry import log

async def fail():
    raise ValueError("failure")

async def report_errors():
    try:
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())
    except ExceptionGroup:
        log.get_logger("test").exception("failed")
    asyncio.get_running_loop().call_soon(lambda: 1 / 0)  # asyncio itself logs this.
    warnings.simplefilter("always")
    warnings.warn("careful")
    await asyncio.sleep(0)

async def lose_the_api_server():
    from metallb_py.kube.errors import KubeError
    from metallb_py.kube.transport import Request
    for request in (Request("GET", "/api"), Request("PATCH", "/api", content=b"{}")):
        try:
            await asyncio.wait_for(client.call(request), 1)
        except KubeError, TimeoutError:
            log.get_logger("test").exception("lost")

async def main():
    global client
    log.configure("info", component="test", stream=io.BytesIO())
    has_client = "metallb_py.kube.client" in sys.modules
    with socket.socket() as closed:
        closed.bind(("127.0.0.1", 0))
        if has_client:
            from metallb_py.kube.auth import Access, Credentials
            from metallb_py.kube.client import KubeClient
            client = await KubeClient.connect(Credentials(lambda: Access(f"https://127.0.0.1:{closed.getsockname()[1]}")))
        before = set(sys.modules)
        await report_errors()
        if has_client:
            await lose_the_api_server()
            await client.close()
    print(*sys.modules.keys() - before)

asyncio.run(main())
"""


@with_lazy_imports
@pytest.mark.parametrize("daemon", STARTS)
def test_the_first_errors_import_nothing(daemon):
    assert output_of(STARTS[daemon], FAILURES) == []
