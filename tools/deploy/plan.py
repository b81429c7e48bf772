"""The first half of a deployment: it checks everything and shows the change. It writes nothing outside build/."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from config.model import AddressRange
from lbctl.output.shell import pasteable
from tools.deploy import (
    admission,
    doctor,
    engine,
    helm,
    history,
    ignored,
    image,
    ingress,
    installation,
    local_cluster,
    merge,
    nodes,
    pool,
    records,
    registry,
    shell,
    spelling,
    ssh,
    subnets,
    trial,
    values,
)
from tools.deploy.cluster import Cluster, Document, connect, provide_clients
from tools.deploy.installation import Release
from tools.deploy.local_cluster import LocalCluster
from tools.deploy.nodes import Node
from tools.deploy.options import Options
from tools.deploy.records import Record
from tools.deploy.registry import Registry
from tools.deploy.shell import DeployError
from tools.deploy.ssh import Ssh
from tools.deploy.values import Values
from tools.release.product import product

DRAFT: Final = shell.WORK / "values.yaml"
"""Where a values file that is yet to be written lies during the checks."""

Destination = Registry | Ssh | LocalCluster


@dataclass(frozen=True, slots=True)
class Plan:
    """What has passed the checks. `merged` are the Helm values that the release will have, and `pods` its Pod specs.

    With `forces_conflicts`, Helm replaces fields that were edited in the release's objects.
    """

    cluster: Cluster
    nodes: Sequence[Node]
    trial_nodes: Sequence[Node]
    release: Release
    values: Values
    merged: Document
    pods: Mapping[str, Document]
    store: records.Store
    record: Record
    destination: Destination
    builder: str
    has_pool: bool
    pool_commands: Sequence[shell.Command]
    forces_conflicts: bool = False


def make(options: Options) -> Plan:
    """Return the plan.

    Raises:
        DeployError: a check failed.
    """
    values.require_small(options.values)
    shell.WORK.mkdir(parents=True, exist_ok=True)
    provide_clients()
    cluster = connect(options.context)
    spelling.require_none_in({**os.environ, "CONTEXT": options.context}, cluster.context)
    with cluster.advising():
        return _check(cluster, options)


def _check(cluster: Cluster, options: Options) -> Plan:
    all_nodes = [nodes.parse(document) for document in cluster.items("nodes")]
    wanted = nodes.chosen(all_nodes, options.skip_nodes)
    release = installation.find(cluster)

    shell.step(f"Checking the way to the nodes {nodes.names(wanted)}")
    destination = find_destination(options, wanted, release)
    builder = image.choose_builder(options.builder)

    shell.step(installation.headline(release, product().version))
    identity = cluster.identity()
    users_values = values.read(options.values, release, identity)
    store = records.store(users_values.file, identity)
    record = store.read()
    names_file_and_cluster = options.names_values and options.context
    if not names_file_and_cluster:
        is_rebuilt = isinstance(destination, LocalCluster) or cluster.server in store.servers()
        may_install = options.names_values or is_rebuilt
        values.require_same_cluster(users_values, release, identity, store.clusters(), may_install=may_install)
    merged = _merge(cluster, release, users_values, record, options.overwrite)
    rehearsal = _rehearse(cluster, release, users_values, merged, destination, wanted)
    for component, pod in rehearsal.pods.items():
        nodes.require_selected(wanted, component, pod["nodeSelector"])
    forces_conflicts = admission.check(cluster, release, rehearsal, options.overwrite, users_values.file)

    pools = cluster.items("ipaddresspools.metallb.io", "-n", release.namespace, "--show-managed-fields")
    pool_commands = []
    ranges = _pool_ranges(options, pools, record, all_nodes)
    if ranges:
        pool.require_in_lan(ranges, _lan(options, cluster, release, wanted, destination))
        pool.require_no_conflict(ranges, pools, cluster.items("services", "--all-namespaces"))
        advertisements = cluster.items("l2advertisements.metallb.io,bgpadvertisements.metallb.io", "-n", release.namespace)
        pool_commands = pool.prepare(cluster, release.namespace, ranges, pools, advertisements)
    has_pool = bool(pools or ranges) or "IPAddressPool" in str(merged.values.get("extraObjects"))
    if options.ingress:
        if not has_pool:
            raise DeployError("INGRESS=1 needs an external IP, but there is no pool", "Add POOL=FIRST_IP-LAST_IP.")
        shell.note(cluster.advice(ingress.inspect(cluster, record.ingress).summary))

    shell.step("Running the checks of lbctl doctor --pre")
    has_fast_failover = "speaker" in rehearsal.pods and "--fast-failover" in rehearsal.pods["speaker"]["containers"][0]["args"]
    pool_file = pool.FILE if ranges else None
    doctor.check(cluster, release.namespace, pool_file, values.flattened(merged.values), has_fast_failover=has_fast_failover)
    skipped = [node for node in all_nodes if node.name in options.skip_nodes]
    if release.exists and "speaker" in rehearsal.pods:
        nodes.warn_of_stall(skipped, rehearsal.pods["speaker"]["nodeSelector"])
    selected = [node for node in wanted if any(node.matches(pod["nodeSelector"]) for pod in rehearsal.pods.values())]
    affected = [*selected, *_with_speaker_at_risk(cluster, release, skipped, rehearsal)]
    return Plan(
        cluster=cluster,
        nodes=wanted,
        trial_nodes=[node for node in affected if node.name not in options.skip_trial],
        release=release,
        values=users_values,
        merged=merged.values,
        pods=rehearsal.pods,
        store=store,
        record=record,
        destination=destination,
        builder=builder,
        has_pool=has_pool,
        pool_commands=pool_commands,
        forces_conflicts=forces_conflicts,
    )


def find_destination(options: Options, wanted: Sequence[Node], release: Release) -> Destination:
    """Return the way by which the image reaches the nodes, once it is known to work."""
    if options.registry:
        wanted_engine = options.builder if options.builder in engine.ENGINES else ""
        return registry.prepare(options.registry, wanted_engine)
    talos = [node for node in wanted if node.is_talos]
    if talos:
        raise DeployError(
            f"the image needs a registry, because Talos on {nodes.names(talos)} has no SSH",
            "Use REGISTRY=registry.example.org, without NODES: docs/how-to/distributions.md#talos.",
        )
    if options.nodes:
        return ssh.prepare(options.nodes, wanted, options.skip_nodes)
    local = local_cluster.recognize(wanted)
    if local:
        shell.detail(f"This is a cluster of {local.load[0]}.")
        return local
    hosts = " ".join(node.name for node in wanted)
    remedy = f"Add REGISTRY=registry.example.org, or {shell.make_variable('NODES', hosts)} to copy it by SSH."
    if any(node.distribution.needs_registry for node in wanted):
        remedy = "Add REGISTRY=registry.example.org."
    repository = (release.values.get("image") or {}).get("repository")
    if repository and repository != image.LOCAL_REPOSITORY:
        remedy += f" The release has REGISTRY={repository.rpartition('/')[0]}."
    raise DeployError("the image needs a way to the nodes", remedy)


def _lan(options: Options, cluster: Cluster, release: Release, wanted: Sequence[Node], way: Destination) -> subnets.Subnets:
    logins = way.logins if isinstance(way, Ssh) else ()
    seen_by_ssh = [address for login in logins for address in login.host.addresses]
    lan = subnets.find(cluster, release.namespace, wanted, seen_by_ssh)
    return subnets.Subnets((*options.subnets, *lan.networks), lan.complete)


def _merge(cluster: Cluster, release: Release, users_values: Values, record: Record, overwrite: Sequence[str]) -> merge.Merge:
    """Merge the values file into the release's values, and print what changes and what stays."""
    file = users_values.file
    document = values.parse(users_values)
    in_file = values.users_part(document)
    if in_file != document:
        shell.note(f"WARNING: make deploy sets {', '.join(values.SET_BY_DEPLOY)} itself, whatever {file} says.")
    in_release = values.users_part(release.values)
    if users_values.origin:
        shell.note(f"{file} will be created from {users_values.origin}.")
    last_deployed, last_revision = _last_deployment(cluster, release, users_values, in_file, record)
    kept = merge.three_way(last_deployed, in_file, in_release, overwrite).kept
    disputed = _set_by_another_file(cluster, release, in_file, kept, last_revision)
    merged = merge.three_way(last_deployed, in_file, in_release, overwrite, disputed)
    if merged.changed:
        values.require_content(users_values, release)
    _require_no_conflict(merged, file, overwrite, disputed)
    for difference in merged.changed:
        shell.note(difference.as_change())
    if merged.kept:
        shell.note("These values were set elsewhere, and stay. OVERWRITE=KEY restores the file's, and null removes one.")
    for difference in merged.kept:
        shell.note(f"  {difference.as_comparison()}")
    return merged


def _last_deployment(
    cluster: Cluster, release: Release, users_values: Values, in_file: Document, record: Record
) -> tuple[Document, int]:
    """Return the values that this file has last deployed, and in which revision. Without a record, Helm's history tells."""
    has_never_deployed = users_values.origin or not release.exists
    if has_never_deployed:
        return {}, release.revision
    remembered = _remembered(cluster, release, record)
    if remembered is not None:
        return remembered, record.revision
    revisions = installation.earlier_revisions(cluster, release)
    edited_at = users_values.file.stat().st_ctime
    inferred = history.last_deployed(in_file, edited_at, values.users_part(release.values), revisions)
    return inferred, history.last_revision_of(in_file, release.descriptions) or release.revision


def _set_by_another_file(
    cluster: Cluster, release: Release, in_file: Document, kept: Sequence[merge.Difference], last_revision: int
) -> list[merge.Key]:
    """Return the keys that another clone has deployed since this file's `last_revision`.

    They are disputed: this clone's file is either out of date or reverts that change on purpose, and both look the same.
    """
    if not kept or last_revision == release.revision:
        return []
    values_by_revision = installation.values_since(cluster, release, last_revision)
    for number in range(last_revision + 1, release.revision):
        if history.has_failed(release.descriptions.get(number, "")):  # Helm's error has replaced the line that names its file.
            del values_by_revision[number]
    keys = []
    for difference in kept:
        origin = history.revision_that_set(difference.key, values_by_revision)
        description = release.descriptions.get(origin, "")
        if origin > last_revision and history.may_come_from_another_file(description, in_file):
            keys.append(difference.key)
    return keys


def _require_no_conflict(merged: merge.Merge, file: Path, overwrite: Sequence[str], disputed: Sequence[merge.Key]) -> None:
    if not merged.conflicts:
        return
    cause = f"both {file} and the release have changed"
    if disputed:
        cause = f"other values were deployed from elsewhere, so {file} is either out of date or takes them back"
    lines = "".join(f"\n  {conflict.as_comparison()}" for conflict in merged.conflicts)
    names = " ".join([*overwrite, *(conflict.name for conflict in merged.conflicts)])
    raise DeployError(
        f"{cause}:{lines}",
        f"To keep the release's value, write it into {file}. To use the file's, add {shell.make_variable('OVERWRITE', names)}.",
    )


def _remembered(cluster: Cluster, release: Release, record: Record) -> Document | None:
    """Return what the file has last deployed, if that is known. A failed run that was rolled back does not count."""
    if record.revision > release.revision:  # The release was installed again by other means.
        return None
    failed_run = record.unconfirmed
    if failed_run and installation.was_rolled_back(cluster, release, record.revision, failed_run.revision):
        return record.confirmed_values
    return record.values


def _rehearse(
    cluster: Cluster, release: Release, users_values: Values, merged: merge.Merge, way: Destination, wanted: Sequence[Node]
) -> helm.Rehearsal:
    """Check the values with the chart, and pass its warnings on."""
    file = users_values.file
    settings = values.flattened(merged.values)
    image_nodes = []
    if not isinstance(way, Registry):
        values.require_no_pull(settings, file)
        image_nodes = [node.name for node in wanted]
    remedy = f"Correct {file}."
    if users_values.origin:
        values.write(DRAFT, users_values.text)
        remedy = f"Run {pasteable('cp {} .', DRAFT)}, and correct that copy."
    rehearsal = helm.rehearse(cluster, release, merged.values, way.repository, remedy, image_nodes)
    changed = [difference.name for difference in merged.changed]
    ignored.report(rehearsal.ignored, changed, file)
    for warning in rehearsal.warnings:
        shell.note(warning)
    return rehearsal


def _pool_ranges(options: Options, pools: Sequence[Document], record: Record, all_nodes: Sequence[Node]) -> list[AddressRange]:
    """Return the ranges that the pool is to have; none if it is left alone."""
    ranges = pool.parse(options.pool)
    existing = pool.find(pools) or {}
    current = pool.ranges_of(existing)
    may_be_kept = ranges and existing and "POOL" not in options.overwrite
    if may_be_kept and pool.keeps_its_edit(existing, ranges, record.pool):
        shell.note(f"pool {pool.NAME} was edited, and keeps {pool.shown(current)}. OVERWRITE=POOL replaces that.")
        return []
    pool.require_unambiguous(options.pool, current)
    pool.require_no_node(ranges, current, all_nodes)
    return ranges


def _with_speaker_at_risk(cluster: Cluster, release: Release, skipped: Sequence[Node], rehearsal: helm.Rehearsal) -> list[Node]:
    """Return the skipped nodes whose working speaker Kubernetes would replace all the same."""
    if not skipped or "speaker" not in rehearsal.pods:
        return []
    selector = rehearsal.pods["speaker"]["nodeSelector"]
    with_speaker = trial.nodes_running(cluster.items("pods", "-n", release.namespace))
    return [node for node in skipped if node.ready and node.name in with_speaker and node.matches(selector)]
