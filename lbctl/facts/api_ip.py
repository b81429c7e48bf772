"""Reads the Pods of `metallb-py api-ip`, and their /status by port-forward."""

from __future__ import annotations

import asyncio
from dataclasses import dataclass

import msgspec

from config.api_ip import NAME, NAME_LABEL, NAMESPACE, Status
from config.text import MESSAGE_MAX, sanitize
from lbctl.facts.api import is_ready, try_list
from lbctl.facts.daemons import TIMEOUT_S
from lbctl.facts.environment import parse_pod
from metallb_py.kube import port_forward
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError
from metallb_py.kube.objects import RawObject
from metallb_py.kube.resources import PODS


@dataclass(frozen=True, slots=True)
class ApiIpPod:
    """One Pod. `status` is its /status, or why that could not be read."""

    name: str
    ready: bool
    status: Status | str


async def read_api_ip_pods(client: KubeClient) -> list[ApiIpPod]:
    """Return the Pods; none if they cannot be listed, which environment.py reports."""
    pods = await try_list(client, PODS.raw(), NAMESPACE, label_selector=f"{NAME_LABEL}={NAME}")
    return await asyncio.gather(*(_query(client, pod) for pod in pods or ()))


async def _query(client: KubeClient, pod: RawObject) -> ApiIpPod:
    name = pod.metadata.name
    port = min(parse_pod(pod).ports, default=0)
    ready = is_ready(pod.document.get("status") or {})
    try:
        body = await port_forward.get_plain(client, NAMESPACE, name, port, "/status", limit_s=TIMEOUT_S)
        return ApiIpPod(name, ready, msgspec.json.decode(body, type=Status))
    except Forbidden:
        return ApiIpPod(name, ready, f"no permission for pods/portforward in {NAMESPACE}")
    except (KubeError, msgspec.DecodeError) as error:
        return ApiIpPod(name, ready, sanitize(str(error), MESSAGE_MAX))
