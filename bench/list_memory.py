"""Measures a speaker's peak memory while it lists the Nodes of a large cluster, for each list method.

`python -m bench.list_memory [--nodes 5000]` fills kube-apiserver with realistic Nodes, and lists them in a fresh process per
method.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import math
import sys
import tempfile
from pathlib import Path
from typing import Any, Final

from bench.controller import api_server
from kube.client import KubeClient
from kube.informer import Reflector
from lab.clients.kubeconfig import admin_credentials
from speaker.cache_transform import NODES
from speaker.stores import Stores, node_fingerprint
from telemetry.log import get_logger

METHODS: Final = {
    "stream": "streamed from the watch cache (1.32 and newer)",
    "memory": "whole, from the watch cache (without streaming lists)",
    "pages": "in pages of 500, from etcd",
}
AT_ONCE: Final = 20


def node(number: int) -> dict[str, Any]:
    """A Node as its kubelet reports it; most of it are the names of 50 images."""
    images = [
        {
            "names": [
                f"registry.example/team-{image}/program@sha256:{image:064x}",
                f"registry.example/team-{image}/program:v1.{image}",
            ],
            "sizeBytes": 10**8 + image,
        }
        for image in range(50)
    ]
    conditions = [
        {
            "type": kind,
            "status": "True" if kind == "Ready" else "False",
            "reason": f"KubeletHas{kind}",
            "message": f"kubelet tells of {kind}",
            "lastHeartbeatTime": "2026-01-01T00:00:00Z",
            "lastTransitionTime": "2026-01-01T00:00:00Z",
        }
        for kind in ("MemoryPressure", "DiskPressure", "PIDPressure", "Ready")
    ]
    labels = {f"topology.example/label-{label}": f"value-{label}" for label in range(20)}
    address = f"192.0.2.{number % 250 + 1}"
    status = {"addresses": [{"type": "InternalIP", "address": address}], "conditions": conditions, "images": images}
    return {"apiVersion": "v1", "kind": "Node", "metadata": {"name": f"node-{number}", "labels": labels}, "status": status}


def reset_peak_mib() -> float:
    """Reset the peak RSS, and return the current RSS in MiB."""
    Path("/proc/self/clear_refs").write_text("5", encoding="ascii")
    return peak_mib("VmRSS")


def peak_mib(name: str = "VmHWM") -> float:
    """Return the peak RSS since the last reset in MiB, or the current RSS for "VmRSS"."""
    line = next(line for line in Path("/proc/self/status").read_text(encoding="ascii").splitlines() if line.startswith(name))
    return int(line.split()[1]) / 1024


async def listed(way: str, kubeconfig: str) -> None:
    """List once, and print the peak and the lasting memory growth."""
    client = await KubeClient.connect(admin_credentials(kubeconfig))
    stores, dirty = Stores(), asyncio.Event()
    reflector = Reflector(
        client,
        NODES,
        stores.nodes,
        dirty=dirty,
        fingerprint=node_fingerprint,
        log=get_logger("bench"),
        consistent=way == "pages",
    )
    if way == "memory":
        reflector._lister._stream_at = math.inf  # noqa: SLF001 - as after a refusal
    before = reset_peak_mib()
    task = asyncio.create_task(reflector.run(), name="reflector")
    await dirty.wait()
    refused = way == "stream" and reflector._lister._stream_at > 0  # noqa: SLF001
    print(json.dumps([round(peak_mib() - before), round(peak_mib("VmRSS") - before), len(stores.nodes), refused]))
    task.cancel()
    await client.close()


async def compare(count: int) -> None:
    """Fill an API server, then list with each method."""
    with tempfile.TemporaryDirectory() as folder:
        async with api_server(Path(folder) / "api") as (_, ready):
            client = await KubeClient.connect(admin_credentials(ready["kubeconfig"]))
            for first in range(0, count, AT_ONCE):
                await asyncio.gather(
                    *(client.create(NODES, node(number)) for number in range(first, min(first + AT_ONCE, count)))
                )
            await client.close()
            print(f"{count} Nodes of {len(json.dumps(node(0))) / 1000:.0f} kB each; MiB more than before the list:")
            for way, text in METHODS.items():
                command = [sys.executable, "-m", "bench.list_memory", "--way", way, "--kubeconfig", ready["kubeconfig"]]
                child = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
                output, _ = await child.communicate()
                most, after, found, refused = json.loads(output)
                assert found == count
                result = (
                    "refused by the API server, whose etcd is too old" if refused else f"{most:5} peak, {after:4} afterwards"
                )
                print(f"{result}: {text}")


def main() -> None:
    """Parse the command line and run."""
    parser = argparse.ArgumentParser(prog="python -m bench.list_memory", description=(__doc__ or "").partition("\n")[0])
    parser.add_argument("--nodes", type=int, default=5000)
    parser.add_argument("--way", choices=METHODS, help=argparse.SUPPRESS)
    parser.add_argument("--kubeconfig", help=argparse.SUPPRESS)
    options = parser.parse_args()
    asyncio.run(listed(options.way, options.kubeconfig) if options.way else compare(options.nodes))


if __name__ == "__main__":
    main()
