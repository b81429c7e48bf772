"""Compiles the configuration resources and namespace quotas, and reports their problems.

controller/reconcile.py calls it once per pass. It outlives leadership terms, so that the last valid version of an invalid
pool stays in effect, and no problem is reported twice.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Mapping, Sequence
from typing import Any, Final

from config import dangling, known_annotations
from config.compile import Compiled, compile_config
from config.model import Config, ObjectRef
from config.problem import Problem, Severity
from controller import quotas, status_view
from controller.decide.ipam import unusable
from controller.metrics import Counters
from controller.observe import Stores
from metallb_py.kube import configuration_state
from metallb_py.kube.error_isolation import Failures
from metallb_py.kube.events import EventRecorder
from metallb_py.kube.objects import ObjectKey, ObjectReference
from metallb_py.telemetry.log_protocol import Logger

DANGLING_FOR_S: Final = 10.0
"""How long a reference to a missing object is tolerated: objects that are applied together arrive one by one."""
INVALID_CONFIGURATION_LOG: Final = "failed to parse the configuration"
"""Operators and tests search the log for this text."""


class Configuration:
    """The compiled configuration, and the problems reported so far."""

    def __init__(self, stores: Stores, recorder: EventRecorder, log: Logger, *, namespace: str) -> None:
        self.counters = Counters()
        self.failures = Failures(log)
        self.namespace = namespace
        self.compiled = Compiled(Config(), (), {})
        self._stores = stores
        self._recorder = recorder
        self._log = log
        self._validated_synced = False
        self._unusable: tuple[Problem, ...] = ()
        self._dangling: tuple[Problem, ...] = ()
        self._dangling_report_at: float | None = None
        self._reported: dict[ObjectRef, list[Problem]] = {}
        self._namespaces: Mapping[Any, Any] | None = None
        self._quotas: Mapping[str, int] = {}
        self._quota_problems: tuple[Problem, ...] = ()
        self._misspelled: tuple[Problem, ...] = ()

    @property
    def problems(self) -> tuple[Problem, ...]:
        """All problems, including unusable pool IPs and dangling references."""
        lasting = self._dangling if self._dangling_report_at is None else ()  # Not during DANGLING_FOR_S.
        return (*self.compiled.problems, *self._quota_problems, *self._misspelled, *self._unusable, *lasting)

    def pools(self, *, resync: bool) -> Config | None:
        """Return the configuration if it changed in a way that affects allocation, or if `resync`; otherwise None."""
        stores = (self._stores.pools, self._stores.l2_advertisements, *self._stores.validated.values())
        changed = [store.take_changed() for store in stores]  # A list, because each store must be reset.
        changed.append(self._stores.namespaces.take_changed())
        synced = self._stores.validated_synced
        if self._dangling_report_at is not None and time.monotonic() >= self._dangling_report_at:
            self._dangling_report_at = None
            self._report()
        if not resync and not any(changed) and synced == self._validated_synced:
            return None
        self._validated_synced = synced
        labels = {}
        for namespace in self._stores.namespaces.snapshot().values():
            labels[namespace.metadata.name] = namespace.metadata.labels or {}
        before = self.compiled
        self.compiled = compile_config(self._stores.configuration_documents(), labels, before.valid)
        for ref, error in self.compiled.failures.items():
            self.failures.record(str(ref), "parsing it", error)
        self._misspelled = self._misspelled_pool_annotations()
        self._find_dangling_references()
        self._report()
        self.counters.updates += 1
        self.counters.update_errors += self.compiled.stale
        self.counters.config_loaded = True
        self.counters.config_stale = self.compiled.stale
        config = self.compiled.config
        if unusable.same_pools_and_advertisements(before.config, config) and not resync:
            return None
        self._log.info("configuration_loaded", pools=sorted(config.pools), broken_pools=sorted(config.broken_pools))
        return config

    def _misspelled_pool_annotations(self) -> tuple[Problem, ...]:
        problems: list[Problem] = []
        for ref, resource in self.compiled.valid.items():
            if ref.kind == "IPAddressPool":
                findings = known_annotations.unknown(ref.kind, resource.metadata.annotations or {})
                problems += [Problem.of(ref, finding) for finding in findings]
        return tuple(problems)

    def quotas(self, *, resync: bool) -> Mapping[str, int] | None:
        """Return the namespace quotas if they may have changed, or if `resync`; otherwise None."""
        namespaces = self._stores.namespaces.snapshot()
        if namespaces is self._namespaces and not resync:
            return None
        self._namespaces = namespaces
        limits: dict[str, int] = {}
        problems: list[Problem] = []
        for name, namespace in namespaces.items():
            limit = self._quotas.get(name)
            with self.failures.isolate(f"Namespace {name}", "reading its quota"):
                limit = quotas.in_effect(namespace, limit)
                problems += quotas.problems(namespace)
            if limit is not None:
                limits[name] = limit
        for problem in set(problems).difference(self._quota_problems):
            self._log.warning("quota_unreadable", namespace=problem.object.name, error=status_view.problem(problem))
        self._quotas = limits
        self._quota_problems = tuple(problems)
        self._report()
        return limits

    def report_unusable(self, problem_ips: unusable.ProblemIPsByPool) -> None:
        """Report the unusable IPs of pools."""
        problems = tuple(unusable.problems(problem_ips, self.namespace))
        if problems != self._unusable:
            self._unusable = problems
            self._report()

    def _find_dangling_references(self) -> None:
        """Find references to missing objects, and schedule a pass for the end of the grace period."""
        problems: tuple[Problem, ...] = ()
        if self._stores.validated_synced:
            problems = tuple(dangling.names(self.compiled, self._stores.configuration_refs()))
        if problems == self._dangling:
            return
        self._dangling = problems
        self._dangling_report_at = None
        if problems:
            self._dangling_report_at = time.monotonic() + DANGLING_FOR_S
            asyncio.get_running_loop().call_later(DANGLING_FOR_S, self._stores.dirty.set)

    def _report(self) -> None:
        """Log and emit problems, once per object and change."""
        by_object: dict[ObjectRef, list[Problem]] = {}
        for problem in self.problems:
            by_object.setdefault(problem.object, []).append(problem)
        for ref, problems in by_object.items():
            if problems != self._reported.get(ref):
                with self.failures.isolate(str(ref), "reporting its problems"):
                    self._report_object(ref, problems)
        for ref in self._reported.keys() - by_object.keys():
            self._log.info("configuration_repaired", object=str(ref))
        self._reported = by_object

    def _report_object(self, ref: ObjectRef, problems: Sequence[Problem]) -> None:
        text = "; ".join(map(status_view.problem, problems))
        if any(problem.severity is Severity.ERROR for problem in problems):
            reason = "ConfigurationInvalid"
            self._log.error(INVALID_CONFIGURATION_LOG, object=str(ref), error=text)
        else:
            reason = "ConfigurationQuestionable"
            self._log.warning("configuration_questionable", object=str(ref), problem=text)
        regarding = self._reference(ref)
        if regarding is not None:
            self._recorder.emit(regarding, "Warning", reason, text)

    def _reference(self, ref: ObjectRef) -> ObjectReference | None:
        if ref.kind == "Namespace":
            namespace = self._stores.namespaces.get(ObjectKey(ref.name))
            if namespace is None:
                return None
            return ObjectReference(api_version="v1", kind=ref.kind, name=ref.name, uid=namespace.uid)
        raw = self._stores.configuration_object(ref)
        return None if raw is None else configuration_state.reference(ref, raw)
