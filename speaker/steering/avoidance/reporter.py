"""Shows what endpoint avoidance does in the log, Events and metrics.

Example: when node c fails, each speaker logs `endpoints_avoided` once, and a few also write an Event on the Node.
When the last redirect around c has ended, they log `endpoints_no_longer_avoided`.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from config.model import NodeName
from config.text import join_limited
from metallb_py.kube import node_events
from metallb_py.kube.events import EventRecorder
from metallb_py.telemetry.log import get_logger
from speaker.reporting.metrics import SteeringMetrics
from speaker.steering.avoidance.nodes.node_conditions import LOST_PODS
from speaker.steering.avoidance.nodes.reboot_stages import Stage
from speaker.steering.avoidance.redirects import ClusterIpRedirects, PodRedirects, Redirects

SERVICES_SHOWN: Final = 3


class AvoidanceReporter:
    """Tells operators which nodes are avoided, and for which Services.

    Each method takes the current state, and reports what has changed. The attributes keep that state for /status.
    """

    def __init__(self, me: NodeName, recorder: EventRecorder, metrics: SteeringMetrics) -> None:
        self.avoided: Mapping[NodeName, str] = {}
        self.redirects = Redirects()
        self._me = me
        self._recorder = recorder
        self._metrics = metrics
        self._log = get_logger("steering")
        self._redirected_from: set[NodeName] = set()

    def avoided_nodes(self, avoided: Mapping[NodeName, str], redirects: Redirects, *, with_event: bool) -> None:
        """Report the nodes whose endpoints are avoided, each with the reason.

        `redirects` has the affected Services: those `steered` to other endpoints, and those `skipped`,
        which are left to kube-proxy. Every speaker logs this, but only a few write the Event: `with_event`.
        """
        affects_a_service = redirects.steered or redirects.skipped
        if not affects_a_service:
            avoided = {}
        for node in sorted(avoided.keys() - self.avoided.keys()):
            self._report_newly_avoided(node, avoided[node], redirects, with_event=with_event)
        for node in sorted(self.avoided.keys() - avoided.keys()):
            self._log.info("endpoints_no_longer_avoided", member=node)
        if with_event and redirects is not self.redirects:
            for key in sorted(redirects.over_limit.keys() - self.redirects.over_limit.keys()):
                note = f"New connections may reach a failed node until Kubernetes notices: {redirects.skipped[key]}"
                self._recorder.emit(redirects.over_limit[key], "Warning", "EndpointsNotAvoided", note)
        self._report_cluster_ips(redirects.cluster_ips)
        self.avoided = avoided
        self.redirects = redirects
        self._metrics.services.labels("steered").set(len(redirects.steered))
        self._metrics.services.labels("skipped").set(len(redirects.skipped))

    def _report_cluster_ips(self, redirects: ClusterIpRedirects) -> None:
        if redirects.problem and not self.redirects.cluster_ips.problem:
            self._log.warning("cluster_ips_not_redirected", reason=redirects.problem)
        services = redirects.services
        before = self.redirects.cluster_ips.services
        if services and not before:
            self._log.warning("cluster_ips_redirected", services=join_limited(sorted(services), SERVICES_SHOWN))
        elif before and not services:
            self._log.info("cluster_ips_no_longer_redirected")

    def _report_newly_avoided(self, node: NodeName, reason: str, redirects: Redirects, *, with_event: bool) -> None:
        steered_count = len(redirects.steered)
        first_skipped = sorted(redirects.skipped.items())[:SERVICES_SHOWN]
        skipped = [f"{service}: {why}" for service, why in first_skipped]
        self._log.warning("endpoints_avoided", member=node, reason=reason, services=steered_count, skipped=skipped)
        if not with_event:
            return
        note = f"{self._me} avoids this node's endpoints for {steered_count} Services, because it {reason}"
        if skipped:
            note += f". {len(redirects.skipped)} are left to kube-proxy: {'; '.join(skipped)}"
        is_part_of_reboot = reason in (*Stage, LOST_PODS)
        emit = node_events.inform if is_part_of_reboot else node_events.warn
        emit(self._recorder, node, "EndpointsAvoided", note)

    def redirected_connections(self, avoided: Mapping[NodeName, str], redirects: PodRedirects) -> None:
        """Report the failed nodes whose Pod IPs are redirected for local Pods, such as an ingress controller."""
        nodes = redirects.services.keys() & avoided.keys()
        for node in sorted(nodes - self._redirected_from):
            services = join_limited(sorted(redirects.services[node]), SERVICES_SHOWN)
            clients = join_limited(sorted(redirects.client_services), SERVICES_SHOWN)
            self._log.warning("connections_redirected", member=node, reason=avoided[node], services=services, clients=clients)
            note = (
                f"This node {avoided[node]}. So on {self._me}, new connections from the Pods of {clients} "
                f"to this node's Pods of {services} go to other Pods"
            )
            node_events.warn(self._recorder, node, "ConnectionsRedirected", note)
        for node in sorted(self._redirected_from - nodes):
            self._log.info("connections_no_longer_redirected", member=node)
        self._redirected_from = nodes
