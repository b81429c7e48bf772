"""Stores whether each workload is stateless, as learned from one of its Pods: its *sample*. Pure.

The Pods web-6d4f8-x7k2p and web-6d4f8-m9q4z differ only after the last dash, so they belong to one workload and have the same
template. If the first was read and has no volume claim, neither has the second. Samples are kept by Service.
Only a ReplicaSet's Pods have such a hash in their names, unless Kubernetes has shortened them. Of the others, each is read.

A sample answers two questions, which differ only for a Pod on the host network:

    Pod                                 may its IP be redirected? (`nature`)   may its cluster IP skip it? (`is_stateless`)
    no claim, no StatefulSet            yes: STATELESS                         yes
    the same, but on the host network   no: ON_HOST_NETWORK, the node's IP     yes
    with a claim, or in a StatefulSet   no                                     no
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import Enum, auto
from typing import Final, NamedTuple

from config.model import ServiceKey
from metallb_py.kube.objects import Container, Pod
from speaker import lost_pods
from speaker.gossip.messages import SharedSample, SharedSamples

REVISION_LABEL: Final = "controller-revision-hash"
SHORTENED_LENGTH: Final = 63
"""The length of a generated name that may have lost its end, where a Deployment's Pods have the hash of their template."""
_CONTROLLER_PROGRAM: Final = re.compile(
    r"(.*-)?traefik(-hub)?|nginx(-plus)?-ingress(-controller)?|(haproxy|kubernetes)-ingress|kong(-gateway)?|contour"
)
"""The names of the images and commands of ingress controllers. Envoy's is missing, because it is also a common sidecar."""


class Nature(Enum):
    """Whether a Pod is stateless according to its spec, or why another Pod cannot replace it."""

    UNKNOWN = auto()
    STATELESS = auto()
    HAS_CLAIM = auto()
    IN_STATEFUL_SET = auto()
    ON_HOST_NETWORK = auto()


class Sample(NamedTuple):
    """What is kept of a Pod that was read."""

    nature: Nature
    """Whether another Pod can take connections to this Pod's own IP, or why not."""
    has_owner: bool
    """Whether a controller has made the Pod. Only then does the sample apply to other Pods with similar names."""
    is_stateless: bool = False
    """Whether it has no volume claim and no StatefulSet, on whichever network."""
    version: str = ""
    """The Pod's owner and revision, if its name does not show them. The sample then applies to no other Pod."""
    is_ingress_controller: bool = False


_UNKNOWN: Final = Sample(Nature.UNKNOWN, has_owner=False)


class Samples:
    """The samples of all Services."""

    def __init__(self) -> None:
        self._by_service: dict[ServiceKey, dict[str, Sample]] = {}
        """Each Service's samples, by the name of the Pod that was read."""

    def record(self, service: ServiceKey, name: str, pod: Pod | None) -> None:
        """Store the sample of a Pod that was read. `pod` is None if it is gone or unreadable."""
        sample = _UNKNOWN if pod is None else _sample_of(pod)
        self._by_service.setdefault(service, {})[name] = sample

    def pods_read(self, service: ServiceKey) -> frozenset[str]:
        """Return the names of the Pods that are a Service's samples."""
        return frozenset(self._by_service.get(service, ()))

    def keep_only(self, service: ServiceKey, pods: Collection[str]) -> None:
        """Drop a Service's samples, except those of these Pods."""
        samples = self._by_service.pop(service, {})
        if kept := {name: sample for name, sample in samples.items() if name in pods}:
            self._by_service[service] = kept

    def find(self, service: ServiceKey, pod: str) -> Sample | None:
        """Return a Pod's own sample, or else that of another Pod of its workload."""
        samples = self._by_service.get(service, {})
        if pod in samples:
            return samples[pod]
        for name, sample in samples.items():
            if sample.has_owner and not sample.version and lost_pods.workload_of(name) == lost_pods.workload_of(pod):
                return sample
        return None

    def find_in_any(self, services: Iterable[ServiceKey], pod: str) -> Sample:
        """Return the sample for a Pod from the first of its Services that has one. If none has, its Nature is UNKNOWN."""
        for service in services:
            sample = self.find(service, pod)
            if sample is not None:
                return sample
        return _UNKNOWN

    def export(self, services: Iterable[ServiceKey]) -> SharedSamples:
        """Return the samples of these Services for another speaker. Leave out Pods that could not be read, so that it tries."""
        exported: dict[ServiceKey, dict[str, SharedSample]] = {}
        for key in services:
            for pod, sample in self._by_service.get(key, {}).items():
                if sample.nature is not Nature.UNKNOWN:
                    exported.setdefault(key, {})[pod] = (sample.nature.name, *sample[1:])
        return exported

    def adopt(self, service: ServiceKey, shared: Mapping[str, SharedSample]) -> None:
        """Store another speaker's samples of a Service. Our own take precedence."""
        samples = self._by_service.setdefault(service, {})
        for pod, fields in shared.items():
            if fields[0] in Nature.__members__:  # A later release may send a Nature that this one lacks.
                samples.setdefault(pod, Sample(Nature[fields[0]], *fields[1:]))


def runs_ingress_controller(image: str, arguments: Sequence[str]) -> bool:
    """Return whether the image or the command of a Pod's first container is an ingress controller. Others are sidecars."""
    repository, _, _ = image.rpartition("/")[2].replace("@", ":").partition(":")
    names = [repository, *(argument.rpartition("/")[2] for argument in arguments[:1])]
    return any(map(_CONTROLLER_PROGRAM.fullmatch, names))


def _sample_of(pod: Pod) -> Sample:
    has_state = lost_pods.in_stateful_set(pod) or lost_pods.has_claim(pod)
    main = next(iter(pod.spec.containers or ()), Container())
    is_controller = runs_ingress_controller(main.image, main.command or main.args or ())
    return Sample(_nature_of(pod), bool(pod.metadata.owner_references), not has_state, _version_of(pod), is_controller)


def _version_of(pod: Pod) -> str:
    owners = pod.metadata.owner_references or ()
    name_has_hash = len(pod.metadata.name) != SHORTENED_LENGTH and all(owner.kind == "ReplicaSet" for owner in owners)
    if name_has_hash or lost_pods.in_stateful_set(pod) or pod.spec.host_network:  # The last two are never replaced.
        return ""
    revision = (pod.metadata.labels or {}).get(REVISION_LABEL, "")
    return " ".join([revision, *(owner.uid for owner in owners)])


def _nature_of(pod: Pod) -> Nature:
    if pod.spec.host_network:
        return Nature.ON_HOST_NETWORK
    if lost_pods.in_stateful_set(pod):
        return Nature.IN_STATEFUL_SET
    return Nature.HAS_CLAIM if lost_pods.has_claim(pod) else Nature.STATELESS
