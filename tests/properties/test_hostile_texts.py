"""One user's input cannot harm other users: hostile texts in every field, fed to the real loops of both daemons.

EXAMPLES=1000000 tries every text in every field. By default a sample is tried, which SEED selects.
"""

from __future__ import annotations

import io
import json
import os
import random
import sys
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from itertools import islice
from types import FrameType
from typing import Any

import msgspec
import pytest

from config.kinds import KINDS
from config.text import LINE_MAX, sanitize
from metallb_py.kube.auth import Access, Credentials
from metallb_py.kube.client import KubeClient
from metallb_py.kube.informer import Reflector
from metallb_py.telemetry.log import configure
from tests.properties.daemons import OWN, Cluster, Controller, Daemon, Node
from tests.support.config import hostile
from tests.support.marks import LONG

EXAMPLES = int(os.environ.get("EXAMPLES", "150" if LONG else "60"))
SEED = int(os.environ.get("SEED", "1"))
pytestmark = [pytest.mark.timeout(0)] if "EXAMPLES" in os.environ else []
OUTPUT_MAX = 100_000
"""The most characters in a log line, or in /status with these few objects."""
READ_MAX = 512
"""The longest text that may be passed to a regular expression or to int()."""
CALLS_MAX = {"Service": 40_000, "Namespace": 20_000, "EndpointSlice": 20_000}
CALLS_OF_OTHERS_MAX = 150_000
"""The most function calls that one object may cost a daemon, unless only cluster administrators can write it."""

ADDRESSES = ("192.0.2.10", "192.0.2.11", "2001:db8::10")


def meta(name: str, namespace: str = OWN, **more: Any) -> dict[str, Any]:
    return {"name": name, "namespace": namespace, "uid": f"uid-{name}", "creationTimestamp": "2026-01-01T00:00:00Z", **more}


def a_service(name: str, address: str, **more: Any) -> dict[str, Any]:
    family = "fd00::1" if ":" in address else "10.96.0.1"
    return {
        "metadata": meta(name, "web", annotations={"metallb.io/ip-allocated-from-pool": "main"}),
        "spec": {"type": "LoadBalancer", "clusterIP": family, "clusterIPs": [family], "ports": [{"port": 80}], **more},
        "status": {"loadBalancer": {"ingress": [{"ip": address}]}},
    }


def of_service(name: str) -> dict[str, Any]:
    endpoint = {"addresses": ["10.1.0.1"], "conditions": {"ready": True}, "nodeName": "a"}
    metadata = meta(f"{name}-1", "web", labels={"kubernetes.io/service-name": name})
    return {"metadata": metadata, "addressType": "IPv4", "endpoints": [endpoint]}


OURS = {"node": "ours"}
ONLY = {"ipAddressPools": ["main"]}
PEER = {"myASN": 64512, "peerASN": 64513, "peerAddress": "198.51.100.1"}
GOOD: Mapping[str, list[dict[str, Any]]] = {
    "Service": [a_service(f"good-{number}", address) for number, address in enumerate(ADDRESSES)],
    "EndpointSlice": [of_service(f"good-{number}") for number in range(len(ADDRESSES))],
    "Node": [{"metadata": meta("a", "", labels=OURS)}],
    "Namespace": [{"metadata": meta("web", "")}],
    "IPAddressPool": [{"metadata": meta("main"), "spec": {"addresses": ["192.0.2.0/24", "2001:db8::/120"]}}],
    "L2Advertisement": [{"metadata": meta("main"), "spec": ONLY | {"nodeSelectors": [{"matchLabels": OURS}]}}],
    "BGPAdvertisement": [{"metadata": meta("main"), "spec": ONLY | {"peers": ["main"]}}],
    "BGPPeer": [{"metadata": meta("main"), "spec": PEER}],
}
"""The objects that always exist and must not be affected."""

HOSTILE: Mapping[str, dict[str, Any]] = {
    "Service": a_service("hostile", "192.0.2.99"),
    "EndpointSlice": of_service("hostile"),
    "Node": {"metadata": meta("b", "")},
    "Namespace": {"metadata": meta("hostile", "")},
    "Secret": {"metadata": meta("hostile"), "type": "kubernetes.io/basic-auth", "data": {"password": "YQ=="}},
    "IPAddressPool": {"metadata": meta("hostile"), "spec": {"addresses": ["198.51.100.0/24"]}},
    "L2Advertisement": {"metadata": meta("hostile"), "spec": {"ipAddressPools": ["hostile"]}},
    "BGPAdvertisement": {"metadata": meta("hostile"), "spec": {"ipAddressPools": ["hostile"]}},
    "BGPPeer": {
        "metadata": meta("hostile"),
        "spec": PEER | {"peerAddress": "198.51.100.2", "passwordSecret": {"name": "hostile"}},
    },
    "BFDProfile": {"metadata": meta("hostile"), "spec": {}},
    "Community": {"metadata": meta("hostile"), "spec": {"communities": [{"name": "red", "value": "65000:1"}]}},
}
"""One valid object of each kind, in which the texts are put."""


KINDS_READ = ("Service", "EndpointSlice", "Node", "Namespace", "Secret", "ConfigurationState", *KINDS)


def base(kind: str) -> dict[str, Any]:
    """The object of a kind that a text is put into; an empty one if none is defined above."""
    return HOSTILE.get(kind) or {"metadata": meta("hostile")}


@pytest.fixture
async def client() -> AsyncIterator[KubeClient]:
    client = await KubeClient.connect(Credentials(lambda: Access("https://127.0.0.1:1")))
    yield client
    await client.close()


class Log(io.BytesIO):
    """Collects log lines. They must contain no control characters, because a terminal may show them."""

    def write(self, line: Any) -> int:
        text = bytes(line).decode().removesuffix("\n")
        assert text.isprintable(), ascii(text)
        assert len(text) <= OUTPUT_MAX
        return len(line)


@contextmanager
def counting() -> Iterator[list[int]]:
    """Counts the calls of functions in the body, those of C included."""
    calls = [0]

    def count(_: FrameType, event: str, __: object) -> None:
        calls[0] += event in {"call", "c_call"}

    sys.setprofile(count)
    try:
        yield calls
    finally:
        sys.setprofile(None)


def struct_of(reflector: Reflector[Any]) -> type[msgspec.Struct]:
    """The typed form of the objects that a reflector mirrors."""
    resource = reflector._resource
    if resource.kind in KINDS:
        return KINDS[resource.kind].storage.struct
    whole = getattr(resource, "whole", resource)
    view: type[msgspec.Struct] = whole.view
    return view


@dataclass(frozen=True, slots=True)
class Place:
    """Somewhere a user can write: the `number`-th text in the objects of a kind, or an annotation of one."""

    kind: str
    struct: type[msgspec.Struct]
    path: str
    number: int = 0
    annotation: str = ""

    def holding(self, text: Any) -> dict[str, Any]:
        """The object with a text there."""
        document = base(self.kind)
        if self.annotation:
            return document | {"metadata": document["metadata"] | {"annotations": {self.annotation: text}}}
        found: dict[str, Any] = next(islice(hostile.places(self.struct, document, text), self.number, None))[1]
        return found


def places(daemon: Daemon) -> Iterator[Place]:
    """All places in the objects that a daemon reads."""
    for kind, reflector in sorted(daemon.reflectors.items()):
        struct, document = struct_of(reflector), base(kind)
        for number, (path, _) in enumerate(hostile.places(struct, document, "x")):
            yield Place(kind, struct, path, number)
        for name in hostile.annotation_names():
            yield Place(kind, struct, f".metadata.annotations[{name}]", annotation=name)


def standing(daemon: Daemon) -> Any:
    """The state of the good Services."""
    if isinstance(daemon, Controller):
        decisions = daemon.reconciler.planner.decisions
        return {key: (one.outcome, one.recorded.addresses) for key, one in decisions.items() if "good" in key}
    assert isinstance(daemon, Node)
    loop, table = daemon.speaker.reconciler, daemon.speaker.bgp.announcer.table
    good = {key: one.announce for key, one in loop.plan.decisions.items() if "good" in key}
    owned = {str(address): interfaces for address, interfaces in loop._ownership.owned().items() if str(address) in ADDRESSES}
    return good, {key: table.peers_of(key) for key in good}, owned


@pytest.mark.parametrize("make", [Controller, Node])
async def test_hostile_text_affects_only_its_own_object(
    make: Callable[[KubeClient, Cluster], Daemon], client: KubeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    configure("info", component="test", stream=Log(), plain=partial(sanitize, longest=LINE_MAX))
    daemon = make(client, {kind: [*GOOD.get(kind, ()), base(kind)] for kind in KINDS_READ})
    before = standing(daemon)
    assert before
    hostile.measure(monkeypatch)
    chosen = random.Random(SEED)  # noqa: S311 - a seed, so that a failure can be repeated
    everything = [(place, what) for place in places(daemon) for what in hostile.TEXTS]
    for place, what in chosen.sample(everything, min(EXAMPLES, len(everything))):
        hostile.Measuring.longest = ""
        told = f"{what} in {place.kind}{place.path}"
        document = place.holding(hostile.TEXTS[what])
        with counting() as calls:
            daemon.tell(place.kind, document)
            daemon.settle()
        assert standing(daemon) == before, told
        assert not daemon.failures.report().failing, f"{told}: {daemon.failures.report()}"
        assert calls[0] <= CALLS_MAX.get(place.kind, CALLS_OF_OTHERS_MAX), f"{told}: {calls[0]} calls"
        status = json.dumps(daemon.status(), ensure_ascii=False, default=str)
        assert status.isprintable(), f"{told}: {status!a}"
        assert len(status) <= OUTPUT_MAX, f"{told}: /status has {len(status)} characters"
        at_once = len(hostile.Measuring.longest)
        assert at_once <= READ_MAX, f"{told}: {at_once} characters are read at once"
        daemon.tell(place.kind, base(place.kind))
        daemon.settle()
        assert standing(daemon) == before, f"{told}, and mended"
