"""`make deploy IMAGE_ONLY=1`: delivers the image, and leaves the installation to another command, as a migration does.

The image gets the tag that the chart and the manifests name by default, so that command needs to know nothing of this run.
"""

from __future__ import annotations

import os
from dataclasses import dataclass, replace

from tools.deploy import image, nodes, plan, shell, spelling
from tools.deploy.cluster import connect, provide_clients
from tools.deploy.installation import Release
from tools.deploy.options import Options
from tools.deploy.shell import DeployError
from tools.release.product import product


@dataclass(frozen=True, slots=True)
class Delivery:
    """What has passed the checks."""

    destination: plan.Destination
    builder: str
    architectures: list[str]


def check(options: Options) -> Delivery:
    """Return the way to the nodes.

    Raises:
        DeployError: a check failed.
    """
    unused = {
        "POOL": options.pool,
        "INGRESS": options.ingress,
        "VALUES": options.names_values,
    }
    for variable, is_set in unused.items():
        if is_set:
            raise DeployError(
                f"IMAGE_ONLY=1 installs nothing, so {variable} would have no effect",
                f"Omit {variable}, and give your settings to the command that installs: docs/how-to/migrate-from-metallb.md.",
            )
    shell.WORK.mkdir(parents=True, exist_ok=True)
    provide_clients()
    cluster = connect(options.context)
    spelling.require_none_in({**os.environ, "CONTEXT": options.context}, cluster.context)
    with cluster.advising():
        all_nodes = [nodes.parse(document) for document in cluster.items("nodes")]
        wanted = nodes.chosen(all_nodes, options.skip_nodes)
        shell.step(f"Checking the way to the nodes {nodes.names(wanted)}")
        destination = plan.find_destination(options, wanted, Release())
    architectures = sorted({node.architecture for node in wanted})
    return Delivery(destination, image.choose_builder(options.builder), architectures)


def carry_out(delivery: Delivery) -> None:
    """Build the image, and deliver it.

    Raises:
        DeployError: a step failed.
    """
    shell.step(f"Building the image for {' and '.join(delivery.architectures)}")
    build = image.build(delivery.builder, delivery.architectures)
    tag = f"v{product().version}"
    repository = delivery.destination.repository
    shell.step(f"Delivering {repository}:{tag}")
    delivery.destination.deliver(replace(build, tag=tag))
    shell.step("The image is delivered. Nothing was installed")
    if repository != image.LOCAL_REPOSITORY:
        shell.note(f"To use it, set the Helm value image.repository={repository}.")
