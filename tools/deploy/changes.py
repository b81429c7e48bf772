"""The second half of a deployment: it carries a plan out. Every step can be repeated."""

from __future__ import annotations

from dataclasses import replace

from lbctl.output.shell import pasteable
from tools.deploy import (
    announcements,
    features,
    helm,
    history,
    image,
    ingress,
    installation,
    nodes,
    pool,
    services,
    shell,
    trial,
    values,
)
from tools.deploy.announcements import Baseline
from tools.deploy.options import Options
from tools.deploy.plan import Plan
from tools.deploy.registry import Registry
from tools.deploy.rollout import Rollout
from tools.deploy.shell import DeployError
from tools.deploy.ssh import Ssh


def carry_out(plan: Plan, options: Options) -> None:
    """Build, deliver and try the image, run Helm, and check the result.

    Raises:
        DeployError: a step failed.
    """
    release = plan.release
    if plan.values.origin:
        values.write(plan.values.file, plan.values.text)
    if not release.exists:
        helm.create_namespace(plan.cluster)  # Now, so that it has its default ServiceAccount in time for the trial.
    tag = _provide_image(plan)
    baseline = _baseline(plan)
    rollback_needs_current_build = baseline.revision == release.revision  # After a failed run, it needs an older one.
    if isinstance(plan.destination, Ssh) and rollback_needs_current_build:
        plan.destination.keep_builds(tag, release.tag)
    if installation.newest_revision(plan.cluster, release) != release.revision:
        raise DeployError(f"the release {release.name} has changed since the checks", "Let the other Helm command finish.")
    name = f"{plan.destination.repository}:{tag}"
    rollout = Rollout(plan.cluster, release.namespace, name, plan.destination.pull_remedy, plan.nodes, options.skip_nodes)
    try:
        _run_helm(plan, tag, baseline)
        rollout.retry_pulls()
        _set_up_pool(plan, options, rollout)
        shell.step("Waiting for the Pods")
        healthy = rollout.wait_for_installation()
        if options.ingress:
            _set_up_ingress(plan, rollout)
        if baseline.announced:
            shell.step("Checking that the Services are still announced")
            rollout.wait_for_old_pods()
            announcements.require_kept(plan.cluster, release.namespace, baseline, options.skip_services)
    except DeployError as error:
        if baseline.revision:
            error.remedy += (
                "\nTo roll back, run "
                f"{pasteable('helm rollback {} {} -n {}', release.name, baseline.revision, release.namespace)}."
            )
        if _leaves_nodes_without_image(plan, options):
            error.remedy += f"\n{nodes.reminder(options.skip_nodes)}"
        raise
    plan.record.unconfirmed = None
    plan.record.confirmed_values = plan.record.values
    plan.store.write(plan.record)
    _report(plan, options, tag, healthy=healthy)
    if _leaves_nodes_without_image(plan, options):
        shell.note(f"WARNING: {nodes.reminder(options.skip_nodes)}")


def _leaves_nodes_without_image(plan: Plan, options: Options) -> bool:
    return bool(options.skip_nodes) and isinstance(plan.destination, Ssh)


def _provide_image(plan: Plan) -> str:
    """Return the tag of a build that has started on the nodes."""
    architectures = sorted({node.architecture for node in plan.nodes})
    shell.step(f"Building the image for {' and '.join(architectures)}")
    build = image.build(plan.builder, architectures)
    name = f"{plan.destination.repository}:{build.tag}"
    if plan.release.tag not in {"", build.tag}:
        shell.note(f"image.tag: {plan.release.tag} → {build.tag}")

    shell.step(f"Delivering {name}")
    plan.destination.deliver(build)

    if plan.trial_nodes:
        template = plan.pods.get("speaker") or plan.pods["controller"]
        shell.step(f"Trying the image on {nodes.names(plan.trial_nodes)}")
        node_names = [node.name for node in plan.trial_nodes]
        try:
            trial.run(plan.cluster, plan.release.namespace, template, name, node_names, plan.destination.pull_remedy)
        except DeployError as error:
            error.remedy += "\nThe release and its Pods were not changed."
            raise
    return build.tag


def _baseline(plan: Plan) -> Baseline:
    """Return what has to work afterwards. That includes what worked before a run that has failed or was interrupted."""
    release = plan.release
    if not release.exists:
        return Baseline(0, {})
    announced, unknown = announcements.read(plan.cluster, release.namespace)
    if unknown:
        shell.note(f"WARNING: lbctl cannot tell whether these are announced, so they go unchecked: {', '.join(unknown)}")
    earlier = plan.record.unconfirmed
    if earlier and plan.record.revision == release.revision:
        return Baseline(earlier.revision, announced | earlier.announced)
    return Baseline(installation.deployed_revision(plan.cluster, release), announced)


def _run_helm(plan: Plan, tag: str, baseline: Baseline) -> None:
    """Upgrade the release, and record it. Even a revision that has failed holds the new values."""
    shell.step("Running Helm")
    can_be_pulled = isinstance(plan.destination, Registry)
    image_nodes = [] if can_be_pulled else [node.name for node in plan.nodes]
    all_values = helm.with_image(plan.merged, plan.destination.repository, tag, image_nodes)
    in_file = values.users_part(values.parse(plan.values))
    try:
        helm.upgrade(
            plan.cluster, plan.release, all_values, history.description(in_file), force_conflicts=plan.forces_conflicts
        )
    finally:
        revision = installation.newest_revision(plan.cluster, plan.release)
        if revision != plan.release.revision:
            plan.record.values = in_file
            plan.record.revision = revision
            plan.record.server = plan.cluster.server
            plan.record.unconfirmed = baseline
            plan.store.write(plan.record)


def _set_up_pool(plan: Plan, options: Options, rollout: Rollout) -> None:
    if plan.pool_commands:
        shell.step("Setting up the pool")
        rollout.wait_for("the controller", "deployment", "-l", f"app.kubernetes.io/instance={plan.release.name}")
    for command in plan.pool_commands:
        pool.apply(command)
    if options.pool:
        plan.record.pool = list(options.pool)
        plan.store.write(plan.record)


def _set_up_ingress(plan: Plan, rollout: Rollout) -> None:
    """Minutes have passed since the checks, so this compares again."""
    comparison = ingress.inspect(plan.cluster, plan.record.ingress)
    if comparison.state is ingress.State.CUSTOMIZED:
        return
    shell.step("Setting up ingress-nginx")
    if comparison.to_apply:
        ingress.apply(plan.cluster, comparison.to_apply)
    plan.record.ingress = comparison.digest
    plan.store.write(plan.record)
    ingress_rollout = replace(rollout, namespace=ingress.NAMESPACE, image=ingress.IMAGE, pull_remedy=ingress.PULL_REMEDY)
    ingress_rollout.retry_pulls()
    ingress_rollout.wait_for("ingress-nginx", f"daemonset/{ingress.NAME}")


def _report(plan: Plan, options: Options, tag: str, *, healthy: bool) -> None:
    cluster = plan.cluster
    unavailable = features.unavailable(cluster, plan.release.namespace)
    if healthy and not unavailable:
        shell.step(f"metallb-py {tag} runs in context {cluster.context}")
    else:
        shell.step(cluster.advice(f"metallb-py {tag} is deployed, with warnings. `lbctl doctor` names their remedies"))
    features.report(cluster, unavailable)
    if plan.has_pool:
        lb_class = plan.merged.get("loadBalancerClass") or ""
        services.report(cluster, lb_class, ingress.SERVICE if options.ingress else "")
    else:
        shell.note("Services get no IP until there is a pool. Add POOL=FIRST_IP-LAST_IP, or see docs/how-to/bgp.md.")
