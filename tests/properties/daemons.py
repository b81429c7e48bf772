"""Both daemons as their run modules assemble them, fed with watch events and stepped one pass at a time, without a network."""

from __future__ import annotations

import dataclasses
import json
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import fields, is_dataclass
from ipaddress import ip_interface
from typing import Any

import msgspec
from prometheus_client import CollectorRegistry

from config.model import ServiceKey
from controller.apply import status_patch
from controller.configuration import Configuration
from controller.leader_tasks import LeaderTasks
from controller.metrics import WebhookCounters
from controller.observe import Stores
from controller.reconcile import Reconciler
from controller.run import _tasks
from controller.settings import settings as controller_settings
from metallb_py.kube.client import KubeClient
from metallb_py.kube.decode import decode_event
from metallb_py.kube.error_isolation import Failures
from metallb_py.kube.events import EventRecorder
from metallb_py.kube.informer import Reflector
from metallb_py.kube.leader_election import LeaderElector
from metallb_py.kube.store import Store
from metallb_py.telemetry.tasks import restart_counter
from speaker.edges import linux_edges
from speaker.run import Speaker
from speaker.settings import read
from tests.support.builders_speaker import a_link
from tests.support.status_documents import as_document
from tests.support.wires import Lines, Wires

OWN = "metallb-system"
Cluster = Mapping[str, Sequence[Mapping[str, Any]]]
"""Kind → objects."""


class Daemon:
    """The reflectors and the reconcile loop of a daemon."""

    def __init__(self, reflectors: Iterable[Reflector[Any]], cluster: Cluster) -> None:
        self.reflectors = {one._resource.kind: one for one in reflectors if "status" not in one._resource.kind.lower()}
        self.version = 1
        for kind, reflector in self.reflectors.items():
            for document in cluster.get(kind, ()):
                self.tell(kind, document)
            store = reflector._store
            store.replace(list(store.snapshot().values()), id)
        self.settle()

    def tell(self, kind: str, document: Any, event: str = "MODIFIED") -> None:
        """Deliver a watch event."""
        self.version += 1
        resource = self.reflectors[kind]._resource
        metadata = {**document["metadata"], "resourceVersion": str(self.version), "generation": self.version}
        whole = {"apiVersion": resource.api_version, "kind": kind, **document, "metadata": metadata}
        line = json.dumps({"type": event, "object": whole}).encode()
        self.reflectors[kind]._apply(decode_event(resource, line))

    def settle(self) -> None:
        """Reconcile until nothing is left to do."""
        raise NotImplementedError

    @property
    def failures(self) -> Failures:
        """The exceptions that were isolated."""
        raise NotImplementedError

    def status(self) -> Any:
        """What /status shows, and what is written."""
        raise NotImplementedError


class Controller(Daemon):
    """The controller, as controller.run assembles it."""

    def __init__(self, client: KubeClient, cluster: Cluster) -> None:
        settings = controller_settings(["--namespace", OWN, "--webhook-mode", "disabled"], {})
        stores, log = Stores(), Lines()
        recorder = EventRecorder(client, "controller", "here")
        self.configuration = Configuration(stores, recorder, log, namespace=OWN)
        leadership = LeaderElector(client, namespace=OWN, name="lease", identity="me", timing=settings.lease, log=log)
        new_term = lambda _: Reconciler(client, stores, self.configuration, recorder, log)  # noqa: E731
        leader_tasks = LeaderTasks(leadership, new_term, restart_counter(CollectorRegistry()))
        self.reconciler = leader_tasks.reconciler
        parts = _tasks(client, settings, stores, self.configuration, leader_tasks, recorder, WebhookCounters())
        for store in stores_in(stores):
            store.synced = True
        super().__init__((found for _, part in parts for found in reflectors_of(part)), cluster)

    def settle(self) -> None:
        self.reconciler.reconcile()

    @property
    def failures(self) -> Failures:
        return self.configuration.failures

    def status(self) -> Any:
        planner = self.reconciler.planner
        writes = [status_patch(write, "now") for key in planner.services if (write := planner.pending(key)) is not None]
        return as_document(self.reconciler.status()), writes


def reflectors_of(part: Any) -> Iterator[Reflector[Any]]:
    """The reflectors that a task runs: its `self`, the attributes of that, or the variables of its closure."""
    owner = getattr(part, "__self__", None)
    cells = (getattr(cell.cell_contents, "__self__", cell.cell_contents) for cell in getattr(part, "__closure__", None) or ())
    yield from (one for one in (owner, *getattr(owner, "__dict__", {}).values(), *cells) if isinstance(one, Reflector))


def stores_in(value: Any) -> Iterator[Store[Any]]:
    """Every Store inside a container."""
    if isinstance(value, Store):
        yield value
    elif is_dataclass(value):
        yield from (store for field in fields(value) for store in stores_in(getattr(value, field.name)))
    elif isinstance(value, msgspec.Struct):
        yield from (store for name in value.__struct_fields__ for store in stores_in(getattr(value, name)))
    elif isinstance(value, Mapping):
        yield from (store for one in value.values() for store in stores_in(one))


class Node(Daemon):
    """A speaker, as speaker.run assembles it; only sockets and links are fake."""

    def __init__(self, client: KubeClient, cluster: Cluster, name: str = "a") -> None:
        settings = read(["--node-name", name], {})
        self.speaker = Speaker(settings, dataclasses.replace(linux_edges(settings, client), packet_socket=Wires()), OWN)
        link, own = a_link(), ip_interface("198.51.100.100/24")
        self.speaker.context.links.set_links({link.index: link})
        self.speaker.context.links.set_addresses({link.index: (own,)}, frozenset(), frozenset())
        super().__init__(self.speaker.reflectors().values(), cluster)

    def announces(self, service: str) -> bool:
        """Whether it answers for the addresses of a Service."""
        decision = self.speaker.reconciler.plan.decisions.get(ServiceKey(service))
        return decision is not None and decision.announce is not None

    def settle(self) -> None:
        loop = self.speaker.reconciler
        assert loop._check_synced()
        speakers = loop._membership.speakers
        loop._observe(speakers)
        while loop._backlog:
            loop._reconcile_batch(speakers)

    @property
    def failures(self) -> Failures:
        return self.speaker.context.failures

    def status(self) -> Any:
        return as_document(self.speaker.report())
