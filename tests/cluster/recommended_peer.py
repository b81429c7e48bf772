"""Sets up the manual's recommended BGPPeer and router, and watches the router during a rollout."""

import asyncio
import re
from collections.abc import Callable

from config.rules import ROUTE_FAILOVER
from lab.clients.kubectl import CommandError
from lab.cluster.handle import Cluster
from lab.paths import REPO_ROOT
from lab.routers import fabric
from lab.routers.model import Kind, Router
from lab.routers.process import Daemon
from lab.routers.watch import watching
from lab.waiting import wait_for
from tests.cluster.services import create_service


def follow_the_manual(cluster: Cluster, kind: Kind, *, route_failover: bool = True) -> Daemon:
    """Return the router once it has a Cluster Service and a Local Service from every node."""
    example = (REPO_ROOT / f"docs/examples/routers/{kind}.conf").read_text()
    cluster.set_routers([Router(kind=kind, asn=0, router_id="", more=example)])
    resources = re.findall(r"```yaml\n(.*?)```", (REPO_ROOT / "docs/how-to/bgp.md").read_text(), re.DOTALL)[0]
    if not route_failover:
        resources = resources.replace(f'{ROUTE_FAILOVER}: "true"', "")
    wait_for(lambda: cluster.apply(resources) or True, "the webhook", retry=CommandError)
    for policy in ("Cluster", "Local"):
        create_service(cluster, policy.lower(), "routed", externalTrafficPolicy=policy)
    router = fabric.running(cluster.topology)["r1"]
    if route_failover:
        wait_for(lambda: _routes_with_med(router, kind) == 2 * len(cluster.nodes), "the MED on all routes")
    wait_for(lambda: [len(hops) for hops in router.kernel().values()] == [len(cluster.nodes)] * 2, "all routes")
    return router


def _routes_with_med(router: Daemon, kind: Kind) -> int:
    """Ask the router, because a speaker reports its MED a moment before the router has it."""
    if kind is Kind.FRR:
        return len(re.findall(r'"metric": ?[1-9]', router.query("show bgp ipv4 unicast json")))
    return router.query("show route all").count("BGP.med:")


async def assert_no_route_changes(cluster: Cluster, router: Daemon, roll_out: Callable[[], object]) -> None:
    before = router.kernel()
    async with watching(router.namespace) as table:
        await asyncio.to_thread(roll_out)
        await asyncio.to_thread(cluster.wait_installed)
        await asyncio.sleep(3)  # The last speaker's End-of-RIB makes the router drop stale routes.
    changed = [change for change in table.changes if sorted(change.hops) != before[change.prefix]]
    assert not changed, f"from {before}: {changed}"
