"""The first and the last use of an nftables table: finding out whether the kernel accepts its rules, and closing it."""

from __future__ import annotations

from contextlib import suppress
from ipaddress import ip_address
from typing import Final

from metallb_py.kernel.host import Conntrack, NftTable
from metallb_py.kernel.netfilter.program import ProgramError
from metallb_py.kernel.netfilter.ruleset import Ruleset

SAMPLE_IP: Final = ip_address("192.0.2.255")
"""An address from the documentation range, for sample rules."""


async def find_obstacle(table: NftTable, conntrack: Conntrack, sample: Ruleset, needs: str) -> str:
    """Return why the sample rules cannot be loaded or conntrack cannot be read; empty if both work.

    `needs` names the kernel modules that the sample uses, for the message.
    """
    try:
        await table.check(sample)
        await conntrack.check()
    except ProgramError as error:
        if "not permitted" in str(error):
            return "the speaker lacks the capability NET_ADMIN"
        return f"{error}; it needs nf_conntrack_netlink, and nf_tables with {needs}"
    except OSError as error:
        return str(error)
    return ""


async def close_table(table: NftTable, *, remove: bool) -> None:
    """Stop renewing a table's lease. Unless it is removed, its rules work on until that ends or the next speaker takes over."""
    if remove and table.loaded:
        with suppress(OSError):
            await table.load(Ruleset())
    table.close()
