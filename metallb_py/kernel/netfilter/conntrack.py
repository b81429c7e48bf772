"""Reads and deletes connection tracking entries with the `conntrack` program."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Collection, Iterable

from config.model import IPAddress
from metallb_py.kernel.netfilter import flows, program
from metallb_py.kernel.netfilter.flows import Client, Flow, FlowGroup, Frontend, Translation
from metallb_py.kernel.netfilter.program import ProgramError


async def check() -> None:
    """Raise OSError if conntrack does not work."""
    await program.run("conntrack", "--stats")


async def flows_to(addresses: Collection[IPAddress]) -> AsyncIterator[list[Flow]]:
    """Yield batches of the TCP and UDP flows whose original destination is one of these IPs."""
    by_text = {str(address).encode(): address for address in addresses}
    async for lines in _dump():
        yield list(flows.parse(lines, by_text))


async def translations() -> set[Translation]:
    """Return the destination NATs of the open TCP connections."""
    in_use: set[Translation] = set()
    async for lines in _dump("--proto=tcp"):
        in_use.update(flows.translations_in(lines))
    return in_use


async def _dump(*filters: str) -> AsyncIterator[bytes]:
    """Yield batches of whole lines."""
    rest = b""
    async for piece in program.stream("conntrack", "--dump", *filters):  # A busy node has hundreds of thousands of lines.
        lines, _, rest = (rest + piece).rpartition(b"\n")
        yield lines
        await asyncio.sleep(0)


async def delete_flows(doomed: Collection[FlowGroup]) -> None:
    """Delete these flows."""
    # Each deletion runs the program once, so look first which of them have any flow.
    finder = flows.GroupFinder(doomed)
    in_use: set[FlowGroup] = set()
    async for lines in _dump():
        in_use.update(finder.open_in(lines))
    due = [group for group in doomed if group in in_use]
    # A Client may have a group for each Pod of a node. Those many deletions should not delay the Frontends' groups.
    frontends_first = sorted(due, key=lambda group: isinstance(group[0], Client))
    await _delete(_filters(origin, endpoint) for origin, endpoint in frontends_first)


def _filters(origin: Frontend | Client, endpoint: IPAddress) -> tuple[str, ...]:
    side = "src" if isinstance(origin, Client) else "dst"
    return (
        f"--proto={origin.protocol}",
        f"--orig-{side}={origin.address}",
        f"--dport={origin.port}",
        f"--reply-src={endpoint}",
    )


async def _delete(selections: Iterable[tuple[str, ...]]) -> None:
    """Run one deletion for each tuple of filters. If any fail, raise the first error at the end."""
    errors = []
    for filters in selections:
        try:
            async for _ in program.stream("conntrack", "--delete", *filters):
                pass
        except ProgramError as error:
            if " 0 flow entries" not in str(error):  # That message only says that the flows have ended meanwhile.
                errors.append(error)
    if errors:
        raise errors[0]
