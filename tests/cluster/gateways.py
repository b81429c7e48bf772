"""Gives the nodes default routes. Without them, a node could not send a stray packet on, and a test would miss it."""

from collections.abc import Iterator
from contextlib import contextmanager

from lab.cluster.handle import Cluster


def change_default_routes(lab: Cluster, node: str, verb: str) -> None:
    router = lab.topology.routers[0]
    for gateway in (router.ip, router.ip6):
        lab.execute(node, "ip", f"-{gateway.version}", "route", verb, "default", "via", str(gateway), check=True)


@contextmanager
def default_routes(lab: Cluster) -> Iterator[None]:
    """A node that boots loses them."""
    for node in lab.nodes:
        change_default_routes(lab, node, "replace")
    yield
    for node in lab.nodes:
        change_default_routes(lab, node, "delete")
