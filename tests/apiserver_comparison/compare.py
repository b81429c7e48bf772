"""`make compare-apiserver`: sends the same requests to the lab's API server and a real one, and compares the responses.

Each file in requests/ is a sequence of Steps for a new server. Responses may differ only for the steps that
lab/apiserver/DIFFERENCES.md lists. This is not part of `make test`.
"""

import asyncio
import base64
import contextlib
import json
import re
import ssl
from pathlib import Path
from typing import Any

import aiohttp
import jsonpatch
import msgspec
import pytest
from jsonpointer import JsonPointerException, resolve_pointer, set_pointer

from lab.apiserver import real as realapi
from lab.apiserver.imitation import Listen, Served
from lab.cluster import binaries
from tests.api_servers import own_server
from tests.ports import free_port

IMITATED_VERSION = "1.31.4"
NOT_IMITATED = "--disable-admission-plugins=DefaultTolerationSeconds,Priority,TaintNodesByCondition,PodSecurity"
HERE = Path(__file__).parent
DIFFERENCES = HERE.parents[1] / "lab" / "apiserver" / "DIFFERENCES.md"
GENERATED = re.compile(
    r"""[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}      # UIDs
    | \d{4}-\d\d-\d\dT[\d:.]+Z | ^\d+s$                # timestamps and ages
    | 10\.96\.\d+\.\d+ | fd00:10:96::\w+ | \b3[0-2]\d{3}\b  # cluster IPs and node ports
    """,
    re.VERBOSE,
)
OPAQUE_FIELDS = {"resourceVersion", "continue", "token", "nodePort", "healthCheckNodePort"}


class Step(msgspec.Struct, forbid_unknown_fields=True):
    """A request, whose body is `json`, `text` or `base64`."""

    id: str
    method: str = ""
    path: str = ""
    query: dict[str, Any] = {}
    headers: dict[str, str] = {}
    json: Any = None
    text: str | None = None
    base64: str = ""
    wait_s: float = 0
    """Time for the server's controllers before the request."""
    background: str = ""
    """Names a watch that runs until a later step has that name in `collect`."""
    collect: str = ""
    bind: dict[str, str] = {}
    """Placeholders for later requests, each with the JSON pointer of its value in this response."""
    ignore: list[str] = []
    """JSON pointers of what is not compared."""


async def send(session: aiohttp.ClientSession, step: Step) -> dict[str, Any]:
    data = base64.b64decode(step.base64) or step.text
    async with session.request(
        step.method, step.path, params=step.query, headers=step.headers, json=step.json, data=data
    ) as response:
        body: Any = await response.text(errors="replace")
    if response.ok and ("watch" in step.query or "/watch/" in step.path):
        body = [event for event in map(json.loads, body.splitlines()) if event.get("type") != "BOOKMARK"]
    elif body.startswith("{"):
        body = json.loads(body)
    return {"status": response.status, "warnings": response.headers.getall("Warning", []), "body": body}


def normalized(value: Any) -> Any:
    """Return a value without what each server generates for itself."""
    match value:
        case dict():
            if columns := value.get("columnDefinitions"):  # The lab does not copy Kubernetes' column descriptions.
                value = value | {"columnDefinitions": [column | {"description": ""} for column in columns]}
            fields = {key: key in OPAQUE_FIELDS or normalized(each) for key, each in value.items() if key != "managedFields"}
            if fields.get("causes"):
                fields["causes"].sort(key=lambda cause: sorted(cause.items()))
            return fields
        case list():
            return [normalized(each) for each in value]
        case str():
            return GENERATED.sub("*", value)
    return value


async def responses(server: Served, requests: list[str]) -> dict[str, Any]:
    """Return a server's normalized responses by step."""
    found, bound, watches = {}, {}, {}
    async with aiohttp.ClientSession(
        server.url,
        headers={"Authorization": f"Bearer {server.token}", "Accept": "application/json", "User-Agent": "transcript/1.0"},
        skip_auto_headers=["Content-Type"],
        connector=aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=server.ca_file), force_close=True),
    ) as session:
        for line in requests:
            text = line
            for name, value in bound.items():
                text = text.replace(f'"{name}"', json.dumps(value)).replace(name, str(value))
            step = msgspec.json.decode(text, type=Step)
            if step.json is not None:
                step.headers.setdefault("Content-Type", "application/json")
            await asyncio.sleep(step.wait_s)
            if step.background:
                watches[step.background] = asyncio.create_task(send(session, step))
                await asyncio.sleep(0.5)
                continue
            response = await (watches.pop(step.collect) if step.collect else send(session, step))
            bound |= {name: resolve_pointer(response, pointer, "") for name, pointer in step.bind.items()}
            for pointer in step.ignore:
                with contextlib.suppress(JsonPointerException, LookupError, TypeError):
                    set_pointer(response, pointer, None)
            found[step.id] = normalized(response)
    return found


def known_differences(topic: str) -> set[str]:
    rows = (line.split(" | ") for line in DIFFERENCES.read_text().splitlines() if line.startswith("| "))
    return {step for topics, steps, *_ in rows if topic in topics[2:].split(", ") for step in re.findall("`(.+?)`", steps)}


@pytest.mark.parametrize("topic", sorted(file.stem for file in HERE.glob("requests/*.jsonl")))
async def test_the_labs_api_server_responds_like_the_real_one(topic: str, tmp_path: Path) -> None:
    requests = (HERE / "requests" / f"{topic}.jsonl").read_text().splitlines()
    programs = await asyncio.to_thread(binaries.install, IMITATED_VERSION)
    real = await realapi.start(programs, [Listen("127.0.0.1", free_port())], tmp_path / "real", flags=[NOT_IMITATED])
    async with contextlib.aclosing(real), own_server(tmp_path / "lab") as imitation:
        expected, actual = await asyncio.gather(responses(real, requests), responses(imitation, requests))
    different = {step for step in expected if expected[step] != actual[step]} - known_differences(topic)
    assert not different, "\n".join(f"{step}: {jsonpatch.make_patch(actual[step], expected[step])}" for step in different)
