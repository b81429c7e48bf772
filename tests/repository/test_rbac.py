"""The Roles in the manifests grant exactly what the daemons ask of the API server: no verb is missing, none is superfluous.

Every call of the API in the daemons' code is found, and has a row here that says which permission it needs. A call without a
row, a row without a call, and a permission that no row asks for all fail. The lab enforces the Roles, so a wrong row fails
there.
"""

from __future__ import annotations

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest
import yaml

ROOT = Path(__file__).parents[2]
ROLES = (
    "manifests/base/10-rbac.yaml",
    "manifests/components/gateway-addresses/role.yaml",
    "manifests/base/12-fast-failover.yaml",
)
VERBS = {"get", "list", "list_all", "create", "update", "patch", "delete", "open_watch", "post"}
WATCHING = {"Reflector", "watch", "_reflector"}
CORE, OURS = "", "metallb.io"
GATEWAY_API = "gateway.networking.k8s.io"
ADMISSION, DEFINITIONS = "admissionregistration.k8s.io", "apiextensions.k8s.io"


@dataclass(frozen=True)
class Permission:
    """A verb on a resource (resource/subresource), perhaps of certain names only; in our namespace, or everywhere."""

    verb: str
    resource: str
    group: str = CORE
    name: str = ""
    everywhere: bool = False


def some(verbs: str, resources: str, group: str = CORE, name: str = "", *, everywhere: bool = False) -> list[Permission]:
    return [
        Permission(verb, resource, group, name, everywhere=everywhere)
        for verb in verbs.split()
        for resource in resources.split()
    ]


BGP = "bgpadvertisements bgppeers bfdprofiles communities"
LEASE, MEMORY, CERTIFICATE = "metallb-py-controller", "metallb-py-remembered-addresses", "metallb-webhook-cert"
ONLY_WITH_METALLBS_ROLE: list[Permission] = []
"""Done instead of a patch that was refused: our Roles allow the patch."""
NOT_A_CALL_OF_ITS_OWN: list[Permission] = []
"""Asks for what the caller names."""

SHARED: dict[str, list[Permission]] = {
    "metallb_py/kube/configuration_state.py Reflector STATES": some("list watch", "configurationstates", OURS),
    "metallb_py/kube/configuration_state.py create STATES": some("create", "configurationstates", OURS),
    "metallb_py/kube/configuration_state.py patch STATES": some("patch", "configurationstates", OURS),
    "metallb_py/kube/configuration_state.py patch STATES/status": some("patch", "configurationstates/status", OURS),
    "metallb_py/kube/own_pod.py get PODS": some("get", "pods"),
    "metallb_py/kube/events.py create EVENTS": some("create", "events", everywhere=True),
    "metallb_py/kube/events.py patch EVENTS": some("patch", "events", everywhere=True),
    "metallb_py/kube/access_review.py post TOKEN_REVIEWS": some(
        "create", "tokenreviews", "authentication.k8s.io", everywhere=True
    ),
    "metallb_py/kube/access_review.py post ACCESS_REVIEWS": some(
        "create", "subjectaccessreviews", "authorization.k8s.io", everywhere=True
    ),
    "metallb_py/kube/lists.py list_all resource": NOT_A_CALL_OF_ITS_OWN,
    "metallb_py/kube/informer.py open_watch self._resource": NOT_A_CALL_OF_ITS_OWN,
}
CONTROLLER: dict[str, list[Permission]] = {
    "controller/webhooks/admission.py list_all resource_of(kind)": some("list", f"ipaddresspools l2advertisements {BGP}", OURS),
    "controller/webhooks/admission.py list_all NODES": some("list", "nodes", everywhere=True),
    "controller/apply.py get observe.REDUCED_SERVICES": some("get", "services", everywhere=True),
    "controller/apply.py get SERVICES.raw()": some("get", "services", everywhere=True),
    "controller/webhooks/certificates.py Reflector resource": [
        *some("list watch", "secrets", name=CERTIFICATE),
        *some("list watch", "validatingwebhookconfigurations", ADMISSION, "metallb-webhook-configuration", everywhere=True),
        *some("list watch", "customresourcedefinitions", DEFINITIONS, "bgppeers.metallb.io", everywhere=True),
    ],
    "controller/webhooks/certificates.py create SECRETS.raw()": some("create", "secrets"),
    "controller/webhooks/certificates.py update SECRETS.raw()": some("update", "secrets", name=CERTIFICATE),
    "controller/webhooks/certificates.py patch resource": [
        *some("patch", "validatingwebhookconfigurations", ADMISSION, "metallb-webhook-configuration", everywhere=True),
        *some("patch", "customresourcedefinitions", DEFINITIONS, "bgppeers.metallb.io", everywhere=True),
    ],
    "controller/installation.py list_all IP_ADDRESS_POOLS": some("list", "ipaddresspools", OURS),
    "controller/installation.py list_all NAMESPACES": some("list", "namespaces", everywhere=True),
    "controller/leftover_finalizer.py patch SERVICES/status": some("patch", "services/status", everywhere=True),
    "controller/speaker_wait.py list_all PODS.raw().reduced(pod_view)": some("list", "pods"),
    "controller/memberlist_secret.py get SECRETS": some("get", "secrets", name="memberlist"),
    "controller/memberlist_secret.py create SECRETS": some("create", "secrets"),
    "controller/memberlist_secret.py get DEPLOYMENTS": some("get", "deployments", "apps", "controller"),
    "controller/retention_store.py get CONFIG_MAPS": some("get", "configmaps", name=MEMORY),
    "controller/retention_store.py patch CONFIG_MAPS": some("patch", "configmaps", name=MEMORY),
    "controller/retention_store.py create CONFIG_MAPS": some("create", "configmaps"),
    "controller/run.py Reflector observe.REDUCED_SERVICES": some("list watch", "services", everywhere=True),
    "controller/run.py Reflector IP_ADDRESS_POOLS": some("list watch", "ipaddresspools", OURS),
    "controller/run.py Reflector L2_ADVERTISEMENTS": some("list watch", "l2advertisements", OURS),
    "controller/node_networks.py Reflector resource": [
        *some("list watch", "nodes", everywhere=True),
        *some("list watch", "pods"),
        *some("list watch", "configurationstates", OURS),
        *some("list watch", "servicel2statuses servicebgpstatuses", OURS),
        *some("list watch", "gateways", GATEWAY_API, everywhere=True),
    ],
    "controller/gateways/status.py patch GATEWAYS/status": some("patch", "gateways/status", GATEWAY_API, everywhere=True),
    "controller/announced_condition.py get SERVICES": some("get", "services", everywhere=True),
    "controller/announced_condition.py list_all NODES": some("list", "nodes", everywhere=True),
    "controller/announced_condition.py list ENDPOINT_SLICES": some(
        "list", "endpointslices", "discovery.k8s.io", everywhere=True
    ),
    "controller/node_networks.py list self._resource": NOT_A_CALL_OF_ITS_OWN,
    "controller/node_networks.py open_watch self._resource": NOT_A_CALL_OF_ITS_OWN,
    "controller/run.py Reflector NAMESPACES": some("list watch", "namespaces", everywhere=True),
    "controller/run.py Reflector resource": some("list watch", BGP, OURS),
    "metallb_py/kube/rbac.py list IP_ADDRESS_POOLS": some("list", "ipaddresspools", OURS),
    "metallb_py/kube/leader_election.py get LEASES": some("get", "leases", "coordination.k8s.io", LEASE),
    "metallb_py/kube/leader_election.py create LEASES": some("create", "leases", "coordination.k8s.io"),
    "metallb_py/kube/leader_election.py update LEASES": some("update", "leases", "coordination.k8s.io", LEASE),
    "metallb_py/kube/status_verb.py patch self._whole/status": [
        *some("patch", "services/status", everywhere=True),
        *some("patch", "ipaddresspools/status", OURS),
    ],
    "metallb_py/kube/status_verb.py get self._whole": ONLY_WITH_METALLBS_ROLE,
    "metallb_py/kube/status_verb.py update self._whole/status": ONLY_WITH_METALLBS_ROLE,
}
SPEAKER: dict[str, list[Permission]] = {
    "speaker/subsystems/api.py Reflector resource": NOT_A_CALL_OF_ITS_OWN,
    "speaker/subsystems/api.py watch cache_transform.SERVICES": some("list watch", "services", everywhere=True),
    "speaker/subsystems/api.py watch slices": some("list watch", "endpointslices", "discovery.k8s.io", everywhere=True),
    "speaker/subsystems/api.py watch cache_transform.NODES": some("list watch", "nodes", everywhere=True),
    "speaker/subsystems/api.py get resources.NODES": some("get", "nodes", everywhere=True),
    "speaker/subsystems/api.py watch cache_transform.NAMESPACES": some("list watch", "namespaces", everywhere=True),
    "speaker/subsystems/api.py watch resources.IP_ADDRESS_POOLS": some("list watch", "ipaddresspools", OURS),
    "speaker/subsystems/api.py watch resources.L2_ADVERTISEMENTS": some("list watch", "l2advertisements", OURS),
    "speaker/subsystems/api.py watch resource": some("list watch", BGP, OURS),
    "speaker/subsystems/api.py watch secrets": some("list watch", "secrets"),
    "speaker/subsystems/api.py watch reporter.kind.resource": some("list watch", "servicel2statuses servicebgpstatuses", OURS),
    "speaker/subsystems/membership.py watch resources.PODS": some("list watch", "pods"),
    "speaker/fast_failover/marker.py list resources.ENDPOINT_SLICES": some(
        "list", "endpointslices", "discovery.k8s.io", everywhere=True
    ),
    "speaker/fast_failover/marker.py patch resources.PODS/status": some("get patch", "pods/status", everywhere=True),
    "speaker/fast_failover/routed.py list_all resource": [
        *some("list", "ingresses", "networking.k8s.io", everywhere=True),
        *some("list", "httproutes", GATEWAY_API, everywhere=True),
    ],
    "speaker/reporting/bgp.py get CONFIG_MAPS": some("get", "configmaps", name="bgpextras"),
    "speaker/reporting/status.py create self.kind.resource": some("create", "servicel2statuses servicebgpstatuses", OURS),
    "speaker/reporting/status.py list self.kind.resource": some("list", "servicel2statuses servicebgpstatuses", OURS),
    "speaker/reporting/status.py patch self.kind.resource/status": some(
        "patch", "servicel2statuses/status servicebgpstatuses/status", OURS
    ),
    "speaker/reporting/status.py delete self.kind.resource": some("delete", "servicel2statuses servicebgpstatuses", OURS),
    "speaker/admission/advertisers.py list_all SERVICE_BGP_STATUSES": some("list", "servicebgpstatuses", OURS),
    "speaker/processes/preload.py list_all resource_of('BGPPeer')": some("list", "bgppeers", OURS),
    "speaker/subsystems/bgp_readiness.py list_all STATES": some("list", "configurationstates", OURS),
    "speaker/restart/departure.py get PODS": some("get", "pods"),
}


def calls_in(text: str, path: str) -> Iterator[str]:
    """Every call of the API in a module, as the rows name them."""
    for node in ast.walk(ast.parse(text)):
        if not isinstance(node, ast.Call) or not node.args:
            continue
        name = ast.unparse(node.func)
        owner, _, verb = name.rpartition(".")
        if verb in VERBS and owner.endswith("client") and owner.rpartition(".")[2] in {"client", "_client"}:
            if not isinstance(node.args[0], ast.Constant):
                below = next((f"/{word.value.value}" for word in node.keywords if word.arg == "subresource"), "")  # type: ignore[attr-defined]  # a constant wherever it is given
                yield f"{path} {verb} {ast.unparse(node.args[0])}{below}"
        elif verb in WATCHING and owner != "self.tunnel":  # That watches nodes with its own tests.
            yield f"{path} {verb} {ast.unparse(node.args[1 if verb == 'Reflector' else 0])}"


def test_every_call_of_the_api_has_a_row_and_every_row_a_call() -> None:
    found = {
        call
        for package in ("controller", "speaker", "metallb_py/kube", "metallb_py/telemetry", "memberlist")
        for file in sorted((ROOT / package).rglob("*.py"))
        for call in calls_in(file.read_text(), str(file.relative_to(ROOT)))
    }
    assert found == SHARED.keys() | CONTROLLER.keys() | SPEAKER.keys()


def granted(account: str) -> set[Permission]:
    """What the manifests let a service account do, with every component that gives it rights."""
    documents: list[dict[str, Any]] = [one for file in ROLES for one in yaml.safe_load_all((ROOT / file).read_text())]
    roles = {(one["kind"], one["metadata"]["name"]): one for one in documents if one["kind"] in {"Role", "ClusterRole"}}
    found = set()
    for binding in documents:
        if {"kind": "ServiceAccount", "name": account, "namespace": "metallb-system"} not in binding.get("subjects", ()):
            continue
        role = roles[binding["roleRef"]["kind"], binding["roleRef"]["name"]]
        for rule in role["rules"]:
            found |= {
                Permission(verb, resource, group, name, everywhere=binding["kind"] == "ClusterRoleBinding")
                for group in rule["apiGroups"]
                for resource in rule["resources"]
                for verb in rule["verbs"]
                for name in rule.get("resourceNames", [""])
            }
    return found


@pytest.mark.parametrize(("account", "rows"), [("controller", CONTROLLER), ("speaker", SPEAKER)])
def test_role_grants_exactly_the_needed_permissions(account: str, rows: dict[str, list[Permission]]) -> None:
    needed = {one for row in (*rows.values(), *SHARED.values()) for one in row}
    has = granted(account)
    assert (needed - has, has - needed) == (set(), set()), "missing, superfluous"
