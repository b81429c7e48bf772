"""The demos' parts about direct server return.

In layer 2 mode, all nodes answer on one IP, and a power cut breaks only one node's share. With BGP, connections survive a
rehash.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import Any, Final

from lab.demos.runner import Reporter, StepError
from lab.harness.connections import Connection, Connections
from lab.harness.peering import POOL
from lab.harness.stage import Stage
from lab.harness.traffic import Target
from lab.observation import daemons
from lab.waiting import until

MANIFEST: Final = Path(__file__).with_name("direct_return.yaml")
NAMESPACE, SERVICE = "default", "everywhere"
CONNECTIONS: Final = 30
STARTING: Final = "it is starting"
OPEN_S: Final = 2.0
GIVE_UP_S: Final = 20.0


async def show_shares(stage: Stage, reporter: Reporter, stack: ExitStack) -> Connections | None:
    """Open connections that last as long as `stack`; return None if traffic steering cannot work on this machine."""
    reporter.begin("Direct server return: one node announces a third IP, and all three nodes answer on it")
    if not await _steering_works(stage, reporter):
        return None
    reporter.print("\n".join(stage.user.apply(MANIFEST)))
    address = await stage.until_external_ip(SERVICE, namespace=NAMESPACE)
    owner = await stage.settled_owner(f"{NAMESPACE}/{SERVICE}")
    held = await _served_by(stage, address, set(stage.nodes), stack)
    reporter.print(f"{owner} announces {address}")
    reporter.print(f"The client opens {CONNECTIONS} connections to it and keeps them. Answers: {_counted(held.all)}")
    return held


async def show_survivors(stage: Stage, reporter: Reporter, held: Connections, dead: str) -> None:
    """While the node `dead` is off, check and print that the connections served by the other nodes still work."""
    address = held.all[0].ip
    with ExitStack() as stack:
        await _served_by(stage, address, set(stage.nodes) - {dead}, stack)
    lost = [connection for connection in held.all if connection.first_answer == dead]
    for connection in lost:
        connection.closing = True
    held.confirm()
    if broken := [connection for connection in held.broken() if connection not in lost]:
        raise StepError(f"connections to {address} broke on live nodes: {_counted(broken)}")
    kept = held.open()
    reporter.print(
        f"Open connections to {address}: {len(kept)} survived ({_counted(kept)}); {dead} served the other {len(lost)}"
    )


async def show_maintenance(stage: Stage, reporter: Reporter) -> None:
    """Keep connections open while a node leaves the routers' next hops and returns."""
    node, *others = stage.nodes
    reporter.begin(f"Maintenance of {node}: the routers rehash, and a Service with direct server return keeps its connections")
    if not await _steering_works(stage, reporter):
        return
    reporter.print("\n".join(stage.user.apply(MANIFEST)))
    stage.user.run("annotate", "service", SERVICE, f"metallb.io/address-pool={POOL}")
    address = await stage.until_external_ip(SERVICE, namespace=NAMESPACE)
    await _until_routed_and_shared(stage, address, stage.nodes)
    with ExitStack() as stack:
        held = await _served_by(stage, address, set(stage.nodes), stack)
        answers = _counted(held.all)
        reporter.print(f"The client opens {CONNECTIONS} connections to {address} and keeps them. Answers: {answers}")
        for action, in_service in (("start", others), ("stop", stage.nodes)):
            reporter.print(f"$ lbctl maintenance {action} {node}")
            output = stage.lbctl("maintenance", action, node, check=True).stdout
            # The other lines need the speakers' status, which the lab's API server cannot get.
            reporter.print(output.splitlines()[0])
            await _until_routed_and_shared(stage, address, in_service)
            held.confirm()
            if broken := held.broken():
                raise StepError(f"a connection to {address} broke, which {broken[0].first_answer} served")
            reporter.print(f"Both routers now forward to {', '.join(in_service)}. All {CONNECTIONS} open connections survived")


async def _until_routed_and_shared(stage: Stage, address: str, nodes: Collection[str]) -> None:
    """Wait until exactly these nodes are an IP's next hops, and hold its shares."""
    next_hops = {str(stage.topology.machine(node).ip) for node in nodes}

    async def settled() -> bool:
        routed = all(table.now(f"{address}/32") == next_hops for table in stage.routers.tables.values())
        return routed and daemons.shared_by(await daemons.statuses(stage.paths), address, nodes)

    await until(settled, f"the routes and shares of {address} on {', '.join(nodes)}")


async def _steering_works(stage: Stage, reporter: Reporter) -> bool:
    """Return whether traffic steering works on this machine. If not, print why the step is skipped."""

    async def reports() -> Mapping[str, str] | None:
        by_node = problems(await daemons.statuses(stage.paths))
        return by_node if by_node.keys() == set(stage.nodes) else None

    for node, problem in sorted((await until(reports, "the speakers to check traffic steering")).items()):
        if problem:
            reporter.print(f"Skipped, because traffic steering does not work on {node}: {problem}")
            return False
    return True


def problems(statuses: Iterable[Mapping[str, Any]]) -> Mapping[str, str]:
    """Return why traffic steering does not work on each node that has checked it; empty text if it works. Pure."""
    by_node = {one["node"]: one["steering"]["problem"] for one in statuses if one.get("steering")}
    return {node: problem for node, problem in by_node.items() if problem != STARTING}


async def _served_by(stage: Stage, address: str, nodes: set[str], stack: ExitStack) -> Connections:
    """Return new connections, once exactly these nodes answer them. They last as long as `stack`."""

    def attempt() -> Connections | None:
        held = Connections(
            stage.topology,
            [Target(SERVICE, (address,))],
            count=CONNECTIONS,
            open_s=OPEN_S,
            give_up_s=GIVE_UP_S,
            reopen=False,
            read_pages=True,
            idle=True,
        )
        with ExitStack() as opened:
            opened.enter_context(held).confirm()
            if held.broken() or {connection.first_answer for connection in held.all} != nodes:
                return None
            stack.push(opened.pop_all())
            return held

    return await until(attempt, f"answers from {', '.join(sorted(nodes))} on {address}")


def _counted(connections: Iterable[Connection]) -> str:
    nodes = Counter(connection.first_answer for connection in connections)
    return ", ".join(f"{count} from {node}" for node, count in sorted(nodes.items()))
