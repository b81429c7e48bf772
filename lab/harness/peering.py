"""Gives a Stage BGP: two routers that peer with every speaker, and a pool that is reachable only through them."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any, Final

from lab.clients.kubectl import custom_resource
from lab.harness.routers import Routers
from lab.harness.stage import Stage
from lab.network.topology import Machine
from lab.routers import fabric
from lab.routers.model import Bfd
from lab.routers.watch import watching

POOL: Final = "routed"
ADDRESSES: Final = "203.0.113.0/24"
"""Outside all networks of the lab (RFC 5737): clients need a route to get there."""
FROM_POOL: Final[Mapping[str, str]] = {"metallb.io/address-pool": POOL}
"""Annotations that give a Service an IP from the routed pool."""
FAST_BFD: Final = Bfd(interval_ms=100, multiplier=3)


def objects(routers: Sequence[Machine], bfd: Bfd | None, *, twice: bool, addresses: str) -> list[dict[str, Any]]:
    """Return the resources for these routers: a pool, its BGPAdvertisement, and one BGPPeer per session."""
    peer: dict[str, Any] = {"myASN": fabric.SPEAKER_AS, "peerASN": fabric.ROUTER_AS}
    resources = []
    if bfd is not None:
        intervals = {"receiveInterval": bfd.interval_ms, "transmitInterval": bfd.interval_ms}
        resources.append(custom_resource("BFDProfile", "quick", **intervals, detectMultiplier=bfd.multiplier))
        peer["bfdProfile"] = "quick"
    resources += [
        custom_resource("IPAddressPool", POOL, addresses=[addresses], autoAssign=False),
        custom_resource("BGPAdvertisement", POOL, ipAddressPools=[POOL]),
        *(custom_resource("BGPPeer", router.name, "v1beta2", **peer, peerAddress=str(router.ip)) for router in routers),
    ]
    for router in routers if twice else ():
        over_ipv6 = peer | {"dualStackAddressFamily": True, "peerAddress": str(router.ip6)}
        resources.append(custom_resource("BGPPeer", f"{router.name}-by-ipv6", "v1beta2", **over_ipv6))
    return resources


@asynccontextmanager
async def behind_routers(
    stage: Stage, *, bfd: Bfd | None = FAST_BFD, twice: bool = False, keep: bool = False
) -> AsyncIterator[None]:
    """Run both routers as `stage.routers` within the context, or beyond it with `keep`. No BGPPeers are created."""
    stage.set_routers(fabric.configurations(stage.topology, bfd=bfd, twice=twice))
    try:
        async with AsyncExitStack() as watches:
            daemons = fabric.running(stage.topology)
            tables = {name: await watches.enter_async_context(watching(stage.topology.netns(name))) for name in daemons}
            stage.routers = Routers(stage, daemons, tables)
            try:
                yield
            finally:
                del stage.routers
    finally:
        if not keep:
            stage.set_routers()


@asynccontextmanager
async def peered(
    stage: Stage, *, bfd: Bfd | None = FAST_BFD, twice: bool = False, addresses: str = ADDRESSES
) -> AsyncIterator[None]:
    """Run the routers and create their BGPPeers and a pool; remove them all on exit.

    `twice` gives every speaker a second session with each router, by IPv6, with the same routes.
    """
    async with behind_routers(stage, bfd=bfd, twice=twice):
        documents = objects(stage.topology.routers, bfd, twice=twice, addresses=addresses)
        stage.user.delete_documents(reversed(documents))
        try:
            stage.user.apply_documents(documents)
            await stage.routers.established()
            yield
        finally:
            await stage.until_configurable()  # The controller's node may have been powered off.
            stage.user.delete_documents(reversed(documents))
