"""The speaker's use of the Kubernetes API: watches and their caches, status objects, Events and the ConfigurationState."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from typing import Any, Final

from config import ignored_advertisements
from config.kinds.service_l2_status import LABEL_NODE
from config.problem import Problem
from metallb_py.kube import configuration_state, resources
from metallb_py.kube.configuration_state import StateWriter
from metallb_py.kube.errors import KubeError
from metallb_py.kube.events import EventRecorder
from metallb_py.kube.informer import Reflector
from metallb_py.kube.resources import Resource
from metallb_py.kube.store import Fingerprint, Store
from metallb_py.status.daemon import WriteQueue
from speaker.inputs import cache_transform, secret_cache
from speaker.inputs.observe import Observer
from speaker.inputs.stores import (
    Stores,
    config_fingerprint,
    namespace_fingerprint,
    node_fingerprint,
    service_fingerprint,
    slice_fingerprint,
)
from speaker.reporting.status import BGP_STATUS, L2_STATUS, StatusKind, StatusReporter, status_fingerprint
from speaker.subsystems.context import Context, Tasks

HEARTBEAT_KINDS: Final = frozenset({"Service", "EndpointSlice"})
"""The kinds whose watches have a short timeout. A watch that overruns it reveals a hung API server.

Short watches for all kinds would cause too many requests in a large cluster.
"""


class ApiSubsystem:
    """Reads from and writes to the API server.

    Watches fill the caches in `stores`. From those, `observer` builds the World, the snapshot that
    decisions are based on. The other attributes write Events and status objects.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        client = context.client
        me = context.me
        log = context.log
        settings = context.settings
        self.stores = Stores()
        self.observer = Observer(
            self.stores,
            me,
            lb_class=settings.lb_class,
            honour_exclude_label=settings.honour_exclude_label,
            excluded=settings.excluded,
            failures=context.failures,
            may_forward=settings.traffic_steering,
        )
        self.recorder = EventRecorder(client, "metallb-speaker", me, services=self.stores.services, log=log)
        self.state = StateWriter(
            client, configuration_state.speaker(me), log, namespace=context.namespace, pod_name=settings.pod_name
        )
        self.l2_status = self._status_reporter(L2_STATUS)
        self.bgp_status = self._status_reporter(BGP_STATUS)
        client.on_restore.extend([self.l2_status.restored, self.bgp_status.restored])
        self.endpoint_watch = self._watch_endpoints()

    def _watch_endpoints(self) -> Reflector[Any]:
        # Only traffic steering needs the Pods' IPs. Otherwise the cache drops them, to save memory.
        steers = self._context.settings.traffic_steering
        slices = cache_transform.ENDPOINT_SLICES_WITH_ADDRESSES if steers else cache_transform.ENDPOINT_SLICES
        return self.watch(slices, self.stores.slices, slice_fingerprint, batched=True)

    def _status_reporter(self, kind: StatusKind) -> StatusReporter:
        context = self._context
        return StatusReporter(
            context.client,
            self.recorder,
            Store(),
            self.stores.services,
            me=context.me,
            namespace=context.namespace,
            pod_name=context.settings.pod_name,
            metrics=context.metrics,
            log=context.log,
            kind=kind,
        )

    def tasks(self) -> Tasks:
        """Return the background tasks that write Events and status objects to the API server, by name."""
        return {
            "events": self.recorder.run,
            "status": self.l2_status.run,
            "bgp-status": self.bgp_status.run,
            "configuration-state": self.state.run,
            "configuration-state-watch": self.state.reflector().run,
        }

    def reflectors(self) -> dict[str, Reflector[Any]]:
        """Return the watches by task name."""
        stores = self.stores
        namespace = self._context.namespace
        # Services and EndpointSlices change most often, so their events are read in batches, to save CPU.
        watches = {
            "services": self.watch(cache_transform.SERVICES, stores.services, service_fingerprint, batched=True),
            "endpointslices": self.endpoint_watch,
            "nodes": self.watch(cache_transform.NODES, stores.nodes, node_fingerprint),
            "namespaces": self.watch(cache_transform.NAMESPACES, stores.namespaces, namespace_fingerprint),
            "ipaddresspools": self.watch(resources.IP_ADDRESS_POOLS, stores.pools, config_fingerprint, namespace=namespace),
            "l2advertisements": self.watch(
                resources.L2_ADVERTISEMENTS, stores.advertisements, config_fingerprint, namespace=namespace
            ),
            "servicel2statuses": self._watch_statuses(self.l2_status),
            "servicebgpstatuses": self._watch_statuses(self.bgp_status),
        }
        for kind, store in stores.bgp.items():
            resource = resources.resource_of(kind)
            watches[resource.plural] = self.watch(resource, store, config_fingerprint, namespace=namespace)
        secrets = resources.SECRETS.reduced(secret_cache.secret_view)
        watches["secrets"] = self.watch(secrets, stores.secrets, secret_cache.secret_fingerprint, namespace=namespace)
        return watches

    def _watch_statuses(self, reporter: StatusReporter) -> Reflector[Any]:
        return self.watch(
            reporter.kind.resource,
            reporter.store,
            status_fingerprint,
            namespace=self._context.namespace,
            labels=f"{LABEL_NODE}={self._context.me}",
            dirty=reporter.wake,
        )

    def watch(
        self,
        resource: Resource[Any],
        store: Store[Any],
        fingerprint: Fingerprint[Any],
        *,
        namespace: str | None = None,
        labels: str = "",
        dirty: asyncio.Event | None = None,
        batched: bool = False,
    ) -> Reflector[Any]:
        """Return a reflector that fills `store`.

        `fingerprint` extracts the fields of an object that matter. When they change, the reflector
        sets the event `dirty`, by default the one that wakes the reconcile loop.
        With `batched`, watch events may wait 50 ms under load, so that several are read at once.
        """
        return Reflector(
            self._context.client,
            resource,
            store,
            dirty=dirty or self._context.dirty,
            fingerprint=fingerprint,
            namespace=namespace,
            label_selector=labels,
            batched=batched,
            long_watches=resource.kind not in HEARTBEAT_KINDS,
            log=self._context.log,
            failures=self._context.failures,
        )

    async def read_own_node(self) -> str:
        """Read this speaker's Node, bypassing the cache; return the error, or an empty string on success."""
        try:
            await self._context.client.get(resources.NODES, self._context.me)
        except KubeError as error:
            return error.message
        return ""

    def report_problems(self, problems: Sequence[Problem]) -> None:
        """Publish the configuration problems of this node in its ConfigurationState and as Events."""
        ignored = ignored_advertisements.find(self.observer.compiled)
        self.state.annotate({ignored_advertisements.ANNOTATION: ",".join(ignored) or None})
        self.state.report(problems)
        self.l2_status.problems(problems, self.stores.configuration_object)

    def pending_requests(self) -> Mapping[str, WriteQueue]:
        """Return the writes that have not succeeded yet, for /status."""
        return {
            "l2_statuses": self.l2_status.pending(),
            "bgp_statuses": self.bgp_status.pending(),
            "configuration_state": self.state.requests(),
        }
