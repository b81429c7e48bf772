"""Creates the pool that POOL names, with its L2Advertisement, and follows POOL unless somebody has edited the pool."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final

import yaml

from config.model import AddressRange
from config.networks import Network
from config.text import TextError, join_limited
from config.values import DASHES, parse_ranges, show_range, without_host_bits
from lbctl.options import DEFAULT_NAMESPACE
from lbctl.output.shell import pasteable
from tools.deploy import services, shell, values
from tools.deploy.cluster import FIELD_MANAGER, Cluster, Document, last_applied
from tools.deploy.nodes import Node
from tools.deploy.shell import DeployError
from tools.deploy.subnets import Subnets

NAME: Final = "default"
WEBHOOK_TIMEOUT_S: Final = 60
FILE: Final = shell.WORK / "pool.yaml"
"""The pool for `lbctl doctor --pre`."""
SUBNETS_SHOWN: Final = 3
EXAMPLE: Final = "A range looks like 192.168.20.20-192.168.20.39."


def parse(entries: Iterable[str]) -> list[AddressRange]:
    """Return the ranges of POOL's entries."""
    ranges: list[AddressRange] = []
    for word in chain.from_iterable(map(_words, entries)):
        try:
            ranges += parse_ranges(word)
        except TextError as error:
            raise DeployError(f"POOL: {error.message}", f"In POOL, {error.remedy}. {EXAMPLE}") from None
    return ranges


def _words(entry: str) -> list[str]:
    """Split an entry at its spaces. A range may have any dash, with spaces around it, and only the last octet after it."""
    joined = re.sub(rf"\s*[-{''.join(DASHES)}]\s*", "-", entry)
    return [re.sub(r"^((?:\d+\.){3})(\d+)-(\d+)$", r"\1\2-\1\3", word) for word in joined.split()]


def require_unambiguous(entries: Iterable[str], existing: Sequence[AddressRange]) -> None:
    """Raise DeployError for an entry that may not mean what it says. If the pool has its IPs already, only warn."""
    for entry in entries:
        words = _words(entry)
        doubts = {}
        if len(words) == 2 and not re.search("[-/]", "".join(words)):
            doubts[entry] = ("may be a range or two IPs", f"Write {'-'.join(words)} or {','.join(words)}.")
        for word in words:
            if "/" in word and (network := without_host_bits(word)):
                doubts[word] = (
                    f"has host bits, and would mean {shown(parse([word]))}",
                    f"Write the range as FIRST_IP-LAST_IP, or {network} if all of those IPs are unused.",
                )
        for text, (doubt, remedy) in doubts.items():
            if not set(parse([text])) <= set(existing):
                raise DeployError(f"POOL: {text} {doubt}", remedy)
            shell.note(f"WARNING: POOL: {text} {doubt}. {remedy}")


def require_no_node(ranges: Iterable[AddressRange], existing: Sequence[AddressRange], all_nodes: Sequence[Node]) -> None:
    """Raise DeployError if a range would add a node's IP to the pool. A single IP is taken to be intended."""
    node_of = {ip: node.name for node in all_nodes for ip in node.addresses}
    for span in ranges:
        for ip, node in node_of.items():
            if span.size > 1 and ip in span and not any(ip in old for old in existing):
                raise DeployError(
                    f"POOL: {shown([span])} includes {ip}, the IP of node {node}",
                    f"Name only unused IPs that no DHCP server hands out. {EXAMPLE}",
                )


def find(pools: Iterable[Document]) -> Document | None:
    """Return the pool that POOL is about."""
    return next((pool for pool in pools if pool["metadata"]["name"] == NAME), None)


def keeps_its_edit(existing: Document, ranges: Sequence[AddressRange], last_entries: Sequence[str] | None) -> bool:
    """Return whether the pool was edited while POOL stayed as in `last_entries`; raise DeployError if both may have changed."""
    current = ranges_of(existing)
    if set(current) == set(ranges):
        return False
    if last_entries:
        last = parse(last_entries)
        is_untouched = set(current) == set(last)
    elif _is_as_deploy_created_it(existing):
        return False
    elif _was_last_set_by_deploy(existing):  # From another clone, and nothing tells whose POOL is the newer one.
        last = []
        is_untouched = False
    else:  # Without a record, POOL may only extend a plain range that nobody has edited.
        last = ranges_of(last_applied(existing))
        is_extended = len(current) == 1 and any(current[0].first in span and current[0].last in span for span in ranges)
        is_untouched = is_extended and existing["metadata"].get("generation") == 1
    if set(ranges) == set(last):
        return True
    if is_untouched:
        return False
    raise DeployError(
        f"the pool {NAME} has {shown(current)}, which was set elsewhere, but POOL is {shown(ranges)}",
        "To keep the pool, omit POOL. To replace its addresses, add OVERWRITE=POOL.",
    )


def _is_as_deploy_created_it(pool: Document) -> bool:
    """Return whether the pool's spec is still as a deployment applied it. Without our field manager, it must be unedited."""
    applied = last_applied(pool)
    if applied.get("spec") != {"addresses": _entries(ranges_of(pool))}:
        return False
    return pool["metadata"].get("generation") == 1 or _was_last_set_by_deploy(pool)


def _was_last_set_by_deploy(pool: Document) -> bool:
    for entry in pool["metadata"].get("managedFields", ()):
        if entry["manager"] == FIELD_MANAGER and "f:addresses" in entry["fieldsV1"].get("f:spec", {}):
            return True
    return False


def shown(ranges: Sequence[AddressRange]) -> str:
    """Return ranges with their size."""
    size = sum(span.size for span in ranges)
    return f"{', '.join(_entries(ranges))} ({size} {'IP' if size == 1 else 'IPs'})"


def require_in_lan(ranges: Iterable[AddressRange], lan: Subnets) -> None:
    """Raise DeployError for a range in none of the subnets: no client would send ARP or NDP requests for it to the nodes."""
    for span in ranges:
        if any(_contains(network, span) for network in lan.networks):
            continue
        listed = join_limited([str(network) for network in lan.networks], SUBNETS_SHOWN)
        verb = "are" if lan.complete else "seem to be"
        raise DeployError(
            f"the pool {show_range(span)} is outside the nodes' subnets, which {verb} {listed}",
            "Choose unused IPs from the nodes' LAN, or check the context. If the nodes do reach the pool's subnet on layer 2, "
            "name it with SUBNET=CIDR. For routed IPs, omit POOL and see docs/how-to/bgp.md.",
        )


def _contains(network: Network, span: AddressRange) -> bool:
    return span.first in network and span.last in network


def require_no_conflict(ranges: Sequence[AddressRange], pools: Iterable[Document], all_services: Sequence[Document]) -> None:
    """Raise DeployError if the ranges overlap another pool, or if changing our pool to them would take a Service's IP."""
    for pool in pools:
        name = pool["metadata"]["name"]
        existing = ranges_of(pool)
        if name == NAME:
            _require_ips_kept(pool, ranges, all_services)
        elif any(old.first in new or new.first in old for old in existing for new in ranges):
            raise DeployError(f"POOL overlaps the existing pool {name}", "Omit POOL, or choose other IPs.")


def ranges_of(pool: Document) -> list[AddressRange]:
    """Return the valid ranges of a pool."""
    ranges: list[AddressRange] = []
    for entry in pool.get("spec", {}).get("addresses", ()):
        try:
            ranges += parse_ranges(entry)
        except TextError:
            continue  # No Service has an IP from it.
    return ranges


def _require_ips_kept(pool: Document, new: Sequence[AddressRange], all_services: Iterable[Document]) -> None:
    old = ranges_of(pool)
    namespace = pool["metadata"].get("namespace", DEFAULT_NAMESPACE)
    for service in all_services:
        for ip in services.external_ips(service):
            was_in_pool = any(ip in span for span in old)
            stays_in_pool = any(ip in span for span in new)
            if was_in_pool and not stays_in_pool:
                raise DeployError(
                    f"POOL would remove {ip} from the pool {NAME}, but Service {services.key(service)} has that IP",
                    "Omit POOL, or include that IP. "
                    f"To renumber on purpose, use {pasteable('kubectl edit ipaddresspool {} -n {}', NAME, namespace)}.",
                )


def prepare(
    cluster: Cluster,
    namespace: str,
    ranges: Sequence[AddressRange],
    pools: Iterable[Document],
    advertisements: Sequence[Document],
) -> list[shell.Command]:
    """Write FILE, and return the commands that give the pool these ranges and have it announced.

    An existing pool gets only its addresses replaced: `kubectl apply` would remove its labels and its other fields.
    """
    existing = find(pools)
    document = _resource("IPAddressPool", namespace, {"addresses": _entries(ranges)})
    FILE.write_text(yaml.safe_dump(document), encoding="utf-8")
    manager = f"--field-manager={FIELD_MANAGER}"
    commands = []
    if existing is None:
        shell.note(f"pool {NAME}: (none) → {shown(ranges)}")
        commands.append(cluster.kubectl("apply", "-f", values.write_json("pool", document), manager))
    elif set(ranges_of(existing)) != set(ranges):
        shell.note(f"pool {NAME}: {shown(ranges_of(existing))} → {shown(ranges)}")
        patch = json.dumps({"spec": {"addresses": _entries(ranges)}})
        commands.append(
            cluster.kubectl("patch", "ipaddresspools.metallb.io", NAME, "-n", namespace, "--type=merge", "-p", patch, manager)
        )
    if _needs_advertisement(advertisements, is_new=existing is None):
        shell.note(f"L2Advertisement {NAME}: (none) → announces the pool {NAME}")
        advertisement = _resource("L2Advertisement", namespace, {"ipAddressPools": [NAME]})
        commands.append(cluster.kubectl("apply", "-f", values.write_json("advertisement", advertisement)))
    return commands


def apply(command: shell.Command) -> None:
    """Run a command of prepare(). An edit needs the webhook, which answers a moment after the controller is ready."""
    deadline = time.monotonic() + WEBHOOK_TIMEOUT_S
    while (result := shell.attempt(command)).returncode:
        if "failed calling webhook" not in result.stderr:
            raise DeployError(f"the pool was rejected: {shell.complaint(result)}", "Correct POOL.", command)
        if time.monotonic() > deadline:
            remedy = "See docs/troubleshooting/README.md#failed-calling-webhook."
            raise DeployError(f"the controller could not check the pool: {shell.complaint(result)}", remedy, command)
        time.sleep(1)
    shell.detail(result.stdout.rstrip())


def _needs_advertisement(advertisements: Sequence[Document], *, is_new: bool) -> bool:
    """Return whether to add an L2Advertisement. An existing pool with any advertisement gets none: it may be BGP-only."""
    layer2 = [advertisement for advertisement in advertisements if advertisement["kind"] == "L2Advertisement"]
    for advertisement in layer2 if is_new else advertisements:
        spec = advertisement.get("spec") or {}
        named = spec.get("ipAddressPools") or ()
        selectors = spec.get("ipAddressPoolSelectors")
        selects_all = not named and not selectors
        may_select_by_label = selectors and not is_new
        if NAME in named or selects_all or may_select_by_label:
            return False
    if any(advertisement["metadata"]["name"] == NAME for advertisement in layer2):
        raise DeployError(
            f"the L2Advertisement {NAME} exists, but does not name the pool {NAME}",
            "Add the pool to its spec.ipAddressPools, or omit POOL.",
        )
    return True


def _resource(kind: str, namespace: str, spec: Document) -> Document:
    return {
        "apiVersion": "metallb.io/v1beta1",
        "kind": kind,
        "metadata": {"name": NAME, "namespace": namespace},
        "spec": spec,
    }


def _entries(ranges: Iterable[AddressRange]) -> list[str]:
    return [f"{span.first}-{span.last}" for span in ranges]
