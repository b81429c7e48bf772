"""Which speakers have the setting for a strict network. Pure."""

from __future__ import annotations

from lbctl.facts.model import Facts


def nodes(facts: Facts) -> set[str]:
    """Return the nodes whose speaker has that flag of 0.14."""
    return {pod.node for pod in facts.daemons_of("speaker") if pod.node and pod.is_on("strict-network")}
