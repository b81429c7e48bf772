"""The load balancers that benchmarks compare: metallb-py, and MetalLB's programs from METALLB_BIN."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from lab.cluster import metallb
from lab.cluster.handle import Cluster
from lab.harness import testbed
from lab.harness.site import BASIC, apply_manifests
from lab.harness.stage import Stage
from lab.paths import LabError, PrerequisiteError

COMPONENTS: Final[dict[str, tuple[str, ...]]] = {
    "default": (),
    "basic": BASIC,
    "plain-bfd": (),
    "direct-return": (),
    "route-failover": (),
}
"""The forms of metallb-py, each with its components of manifests/components. `basic` is the one without the permissions.

The last three differ from `default` only behind a router; see outage/routed.py.
"""
METALLB: Final = "metallb"
METALLB_WITH_FRR: Final = "metallb-frr"
METALLB_WITH_DEFAULTS: Final = "metallb-defaults"
"""It differs from METALLB only behind a router, where it has the default hold time."""
COMPARED: Final = {"default": "metallb-py", METALLB: "MetalLB"}
"""The usual columns of a table, each with its heading."""


def has_metallb() -> bool:
    """Return whether the user has named MetalLB's programs."""
    return bool(os.environ.get("METALLB_BIN"))


def metallb_programs() -> Path:
    """Return the directory with MetalLB's programs: METALLB_BIN, or the newest version's directory in it.

    Raises:
        LabError: the programs are missing.
    """
    if not has_metallb():
        raise LabError("set METALLB_BIN to a directory with MetalLB's programs controller and speaker")
    folder = Path(os.environ["METALLB_BIN"]).resolve()
    versions = sorted(folder.glob("v*/"), key=lambda one: [int(digits) for digits in re.findall(r"\d+", one.name)])
    for one in (folder, *reversed(versions)):
        if all(os.access(one / program, os.X_OK) for program in ("speaker", "controller")):
            return one
    raise LabError(
        f"METALLB_BIN={folder} has no speaker and controller binaries; build them with:"
        f" GOBIN={folder} go install go.universe.tf/metallb/speaker@VERSION, and the same for controller"
    )


def require(products: Iterable[str]) -> None:
    """Make sure of MetalLB's programs if these products need them. Without METALLB_BIN, Go builds them."""
    if not {METALLB, METALLB_WITH_FRR, METALLB_WITH_DEFAULTS}.intersection(products):
        return
    if not has_metallb():
        try:
            metallb.build("controller")
            os.environ["METALLB_BIN"] = str(metallb.build("speaker").parent)
        except PrerequisiteError as error:
            raise PrerequisiteError(f"METALLB_BIN does not name MetalLB's programs, so they must be built. {error}") from None
    metallb_programs()


def install(cluster: Cluster, product: str) -> None:
    """Install a product in a cluster with containers."""
    if product in {METALLB, METALLB_WITH_DEFAULTS}:
        testbed.install_metallb(cluster, metallb_programs())
    elif product == METALLB_WITH_FRR:
        testbed.install_metallb_with_frr(cluster, metallb_programs())
    else:
        testbed.install(cluster, *COMPONENTS[product])


async def install_in_lab(stage: Stage, product: str) -> None:
    """Install a product in a lab whose Pods are processes, with a pool and web servers."""
    if product in COMPONENTS:
        apply_manifests(stage, *COMPONENTS[product])
    else:
        stage.user.apply_documents(metallb_in_lab())
    await stage.until_speakers_ready()
    await stage.add_pool()
    await stage.deploy_backends()


def metallb_in_lab() -> list[dict[str, Any]]:
    """Return the manifests that run MetalLB's programs in such a lab, which has no image of them."""
    script = f"import os, sys; os.execv({str(metallb_programs())!r} + '/' + sys.argv[1], sys.argv[1:])"
    return testbed.metallb_manifests(command=["python3", "-c", script])
