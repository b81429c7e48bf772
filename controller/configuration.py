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
from controller.apply import Recorder
from controller.decide.ipam import unusable
from controller.metrics import Counters
from controller.observe import Stores
from kube import configuration_state
from kube.error_isolation import Failures
from kube.objects import ObjectKey, ObjectReference
from telemetry.log_protocol import Logger

DANGLING_FOR_S: Final = 10.0
"""How long a reference to a missing object is tolerated: objects that are applied together arrive one by one."""
INVALID_CONFIGURATION_LOG: Final = "failed to parse the configuration"
"""Operators and tests search the log for this text."""


class Configuration:
    """The compiled configuration, and the problems reported so far."""

    def __init__(self, stores: Stores, recorder: Recorder, log: Logger, *, namespace: str) -> None:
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
        lasting = self._dangling if self._dangling_report_at is None else ()
        return (*self.compiled.problems, *self._quota_problems, *self._misspelled, *self._unusable, *lasting)

    def pools(self, *, resync: bool) -> Config | None:
        """Return the configuration if it changed in a way that affects allocation, or if `resync`; otherwise None."""
        some = (self._stores.pools, self._stores.l2_advertisements, *self._stores.validated.values())
        changed = [self._stores.namespaces.take_changed(), *(store.take_changed() for store in some)]
        known = self._stores.validated_synced
        if self._dangling_report_at is not None and time.monotonic() >= self._dangling_report_at:
            self._dangling_report_at = None
            self._report()
        if not resync and not any(changed) and known == self._validated_synced:
            return None
        self._validated_synced = known
        labels = {one.metadata.name: one.metadata.labels or {} for one in self._stores.namespaces.snapshot().values()}
        before = self.compiled
        self.compiled = compile_config(self._stores.configuration_documents(), labels, before.valid)
        for ref, error in self.compiled.failures.items():
            self.failures.record(str(ref), "parsing it", error)
        self._misspelled = tuple(
            Problem.of(ref, finding)
            for ref, one in self.compiled.valid.items()
            if ref.kind == "IPAddressPool"
            for finding in known_annotations.unknown(ref.kind, one.metadata.annotations or {})
        )
        self._find_dangling_references()
        self._report()
        self.counters.updates += 1
        self.counters.update_errors += self.compiled.stale
        self.counters.config_loaded, self.counters.config_stale = True, self.compiled.stale
        config = self.compiled.config
        if unusable.same_pools_and_advertisements(before.config, config) and not resync:
            return None
        self._log.info("configuration_loaded", pools=sorted(config.pools), broken_pools=sorted(config.broken_pools))
        return config

    def quotas(self, *, resync: bool) -> Mapping[str, int] | None:
        """Return the namespace quotas if they may have changed, or if `resync`; otherwise None."""
        namespaces = self._stores.namespaces.snapshot()
        if namespaces is self._namespaces and not resync:
            return None
        self._namespaces = namespaces
        limits, problems = dict[str, int](), list[Problem]()
        for name, one in namespaces.items():
            limit = self._quotas.get(name)
            with self.failures.isolate(f"Namespace {name}", "reading its quota"):
                limit = quotas.in_effect(one, limit)
                problems += quotas.problems(one)
            if limit is not None:
                limits[name] = limit
        for new in set(problems).difference(self._quota_problems):
            self._log.warning("quota_unreadable", namespace=new.object.name, error=status_view.problem(new))
        self._quotas, self._quota_problems = limits, tuple(problems)
        self._report()
        return limits

    def report_unusable(self, found: unusable.ProblemIPsByPool) -> None:
        """Report the unusable IPs of pools."""
        problems = tuple(unusable.problems(found, self.namespace))
        if problems != self._unusable:
            self._unusable = problems
            self._report()

    def _find_dangling_references(self) -> None:
        """Find references to missing objects, and schedule a pass for the end of the grace period."""
        found = tuple(dangling.names(self.compiled, self._stores.configuration_refs())) if self._stores.validated_synced else ()
        if found == self._dangling:
            return
        self._dangling, self._dangling_report_at = found, None
        if found:
            self._dangling_report_at = time.monotonic() + DANGLING_FOR_S
            asyncio.get_running_loop().call_later(DANGLING_FOR_S, self._stores.dirty.set)

    def _report(self) -> None:
        """Log and emit problems, once per object and change."""
        found: dict[ObjectRef, list[Problem]] = {}
        for problem in self.problems:
            found.setdefault(problem.object, []).append(problem)
        for ref, problems in found.items():
            if problems != self._reported.get(ref):
                with self.failures.isolate(str(ref), "reporting its problems"):
                    self._report_object(ref, problems)
        for ref in self._reported.keys() - found.keys():
            self._log.info("configuration_repaired", object=str(ref))
        self._reported = found

    def _report_object(self, ref: ObjectRef, problems: Sequence[Problem]) -> None:
        text = "; ".join(map(status_view.problem, problems))
        if any(problem.severity is Severity.ERROR for problem in problems):
            reason = "ConfigurationInvalid"
            self._log.error(INVALID_CONFIGURATION_LOG, object=str(ref), error=text)
        else:
            reason = "ConfigurationQuestionable"
            self._log.warning("configuration_questionable", object=str(ref), problem=text)
        if (regarding := self._reference(ref)) is not None:
            self._recorder.emit(regarding, "Warning", reason, text)

    def _reference(self, ref: ObjectRef) -> ObjectReference | None:
        if ref.kind == "Namespace":
            found = self._stores.namespaces.get(ObjectKey(ref.name))
            return None if found is None else ObjectReference(api_version="v1", kind=ref.kind, name=ref.name, uid=found.uid)
        raw = self._stores.configuration_object(ref)
        return None if raw is None else configuration_state.reference(ref, raw)
