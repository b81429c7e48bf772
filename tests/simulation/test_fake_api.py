"""`make compare-apiserver`: the simulations' fake answers as a real API server does, and its watches report the same."""

from __future__ import annotations

import json
from contextlib import aclosing
from pathlib import Path
from typing import Any

from metallb_py.kube.client import KubeClient, PatchKind
from metallb_py.kube.errors import KubeError
from metallb_py.kube.resources import SERVICES
from tests.support.api_servers import client_of, running_server
from tests.support.builders import NAMESPACE, a_pool_document
from tests.support.fake_api import ApiError, FakeApi, Json

COLLECTION, POOLS = "/api/v1/namespaces/default/services", f"/apis/metallb.io/v1beta1/namespaces/{NAMESPACE}/ipaddresspools"
WEB, STATUS = f"{COLLECTION}/web", f"{COLLECTION}/web/status"
BALANCED = {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": False}
SERVICE = {"apiVersion": "v1", "kind": "Service", "metadata": {"name": "web"}, "spec": {"ports": [{"port": 80}], **BALANCED}}
POOL = a_pool_document("p") | {"metadata": {"name": "p"}, "spec": {"addresses": ["192.0.2.0/24"], "autoAssign": True}}
ASSIGNED = {"status": {"loadBalancer": {"ingress": [{"ip": "192.0.2.1"}]}}}
CONDITION = {"type": "A", "status": "True", "reason": "Yes", "message": "m", "lastTransitionTime": "2026-01-01T00:00:00Z"}
CREATE, DELETE, MERGE, STRATEGIC = "POST", "DELETE", PatchKind.MERGE, PatchKind.STRATEGIC
REQUESTS: list[tuple[str | PatchKind, str, Any]] = [
    ("GET", WEB, None),
    (MERGE, WEB, {}),
    (CREATE, COLLECTION, SERVICE),
    (CREATE, COLLECTION, SERVICE),
    (STRATEGIC, STATUS, ASSIGNED | {"metadata": {"annotations": {"pool": "p"}}, "spec": {"selector": {"a": "b"}}}),
    (STRATEGIC, STATUS, ASSIGNED),
    (STRATEGIC, STATUS, {"metadata": {"resourceVersion": "1"}, "status": {"conditions": [CONDITION]}}),
    (STRATEGIC, STATUS, {"status": {"conditions": [CONDITION, CONDITION | {"type": "B"}]}}),
    (STRATEGIC, STATUS, {"status": {"conditions": [{"type": "A", "reason": "Still"}]}}),
    (STRATEGIC, STATUS, {"status": {"conditions": [{"type": "B", "$patch": "delete"}]}}),
    (MERGE, WEB, {"metadata": {"annotations": {"empty": "", "pool": None}}, "status": {"loadBalancer": {"ingress": None}}}),
    (MERGE, WEB, {"spec": {"ports": [{"port": 80}]}}),
    (MERGE, WEB, {"spec": {"ports": [{"port": 81}]}}),
    (MERGE, WEB, {"spec": {"type": "ClusterIP"}}),
    (STRATEGIC, STATUS, ASSIGNED),
    (MERGE, WEB, {"spec": BALANCED, "metadata": {"annotations": {"empty": None}}}),
    (STRATEGIC, STATUS, ASSIGNED),
    (STRATEGIC, STATUS, {"status": {"loadBalancer": {"ingress": None}, "conditions": [{"type": "A", "$patch": "delete"}]}}),
    (CREATE, POOLS, POOL),
    (MERGE, f"{POOLS}/p", {"metadata": {"annotations": {"a": "b"}}}),
    (MERGE, f"{POOLS}/p", {"spec": {"addresses": ["192.0.2.0/25"]}}),
    ("GET", WEB, None),
    (DELETE, WEB, None),
    (DELETE, WEB, None),
]
GENERATED = {"uid", "creationTimestamp", "resourceVersion", "clusterIP", "clusterIPs"}
LEFT_OUT = {"managedFields", "internalTrafficPolicy", "sessionAffinity", "avoidBuggyIPs"}
"""The controller's decisions in the simulations do not depend on these."""


def comparable(value: Any) -> Any:
    if isinstance(value, dict):
        return {key: key in GENERATED or comparable(one) for key, one in value.items() if key not in LEFT_OUT}
    return [comparable(one) for one in value] if isinstance(value, list) else value


async def ask_real(client: KubeClient, verb: str | PatchKind, path: str, body: Any) -> Json | int:
    try:
        if isinstance(verb, PatchKind):
            return json.loads(await client._call("PATCH", path, body=body, content_type=verb.value))
        return json.loads(await client._call(verb, path, body=body))
    except KubeError as error:
        return error.status


def ask_fake(fake: FakeApi, verb: str | PatchKind, path: str, body: Any) -> Json | int:
    try:
        if isinstance(verb, PatchKind):
            return json.loads(fake.execute("PATCH", path, body=json.dumps(body).encode(), media=verb.value))
        return json.loads(fake.execute(verb, path, body=json.dumps(body).encode()))
    except ApiError as error:
        return error.code


async def test_the_fake_answers_and_reports_as_a_real_server_does(tmp_path: Path) -> None:
    fake = FakeApi()
    async with running_server(tmp_path) as server, client_of(server) as client:
        _, version = await client.list(SERVICES)
        for request in REQUESTS:
            assert comparable(ask_fake(fake, *request)) == comparable(await ask_real(client, *request)), request
        reported = [json.loads(line) for line in fake.watch("/api/v1/services", 1).pending]
        assert reported[-1]["type"] == "DELETED"
        async with aclosing(client.watch(SERVICES.raw(), resource_version=version)) as events:
            for expected in reported:
                event = await anext(events)
                assert comparable(event.object.document) == comparable(expected["object"])


MAPS = "/api/v1/namespaces/default/configmaps"


def a_map(metadata: Json, **data: str) -> Json:
    return {"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}


def set_if(old: str, new: str) -> list[Json]:
    return [{"op": "test", "path": "/data/key", "value": old}, {"op": "replace", "path": "/data/key", "value": new}]


async def test_the_fake_updates_and_selects_as_a_real_server_does(tmp_path: Path) -> None:
    requests = [
        (CREATE, MAPS, a_map({"name": "a", "labels": {"node": "n1", "app": "web"}}, key="1", other="1")),
        (CREATE, MAPS, a_map({"name": "b", "labels": {"node": "n2", "app": "web"}}, key="1")),
        (PatchKind.JSON, f"{MAPS}/a", set_if("1", "2")),
        (PatchKind.JSON, f"{MAPS}/a", set_if("1", "3")),
        ("PUT", f"{MAPS}/a", a_map({"name": "a", "resourceVersion": "1"}, key="4")),
        ("PUT", f"{MAPS}/a", a_map({"name": "a", "labels": {"node": "n3"}}, key="5")),
    ]
    queries = [
        {"labelSelector": "app=web,node=n2"},
        {"labelSelector": "node in (n1,n3)"},
        {"fieldSelector": "metadata.name=b"},
    ]
    fake = FakeApi()
    async with running_server(tmp_path) as server, client_of(server) as client:
        for request in requests:
            assert comparable(ask_fake(fake, *request)) == comparable(await ask_real(client, *request)), request
        for query in queries:
            real_list = await client._call("GET", MAPS, query=list(query.items()))
            fake_names, real_names = (names_in(listed) for listed in (fake.read(MAPS, query), real_list))
            assert fake_names == real_names != [], query


def names_in(listed: bytes) -> list[str]:
    return [item["metadata"]["name"] for item in json.loads(listed)["items"]]
