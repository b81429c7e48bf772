"""A lab with a story's layout in it.

As in the model, the controller runs beside the API server and without webhooks, so that no event on a node stops it.
"""

from __future__ import annotations

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http import HTTPStatus
from operator import attrgetter
from typing import Final

from lab.clients.kubectl import CommandError, Kubectl
from lab.cluster.handle import SYSTEM, Cluster
from lab.cluster.host import Service as HostService
from lab.harness import events
from lab.harness.events import WEB_LABEL
from lab.harness.site import BASIC, apply_manifests, new_lab
from lab.harness.traffic import Target
from lab.paths import REPO_ROOT, Paths
from lab.supervision import lifecycle
from lab.waiting import wait_for
from tests.e2e.stories import network
from tests.support.losses import objects
from tests.support.losses.setups import Workload
from tests.support.simulated_cluster import plan
from tests.support.simulated_cluster.containers import CONTROLLER_FLAGS
from tests.support.simulated_cluster.plan import Document
from tests.support.simulated_cluster.story import Ip, Layout

_OTHER_PROXY_PORTS: Final = "--healthz-bind-address=127.0.0.1:10999 --metrics-bind-address=127.0.0.1:10998"


@dataclass(eq=False)
class Service:
    """A Service of the story. `addresses` is changed in place, so that the clients follow."""

    name: str
    ip: Ip
    workload: Workload
    addresses: list[str]

    @property
    def target(self) -> Target:
        return objects.target(self.name, self.workload, self.addresses)


def workload(name: str, preferred_node: str) -> Document:
    """Return a new revision of a workload."""
    answer = "{HOSTNAME} {started} {ip} {port}"  # It changes if a flow reaches another process, or comes through another node.
    document = objects.workload(plan.WORKLOADS[name], preferred_node, answer=answer, pre_stop_s=plan.PRE_STOP_S)
    if name == "web":
        document["spec"]["template"]["spec"]["nodeSelector"] = {WEB_LABEL: "true"}
    return document


class Site(Cluster):
    def __init__(self, paths: Paths, layout: Layout) -> None:
        super().__init__(paths)
        self.layout = layout
        self.controller: subprocess.Popen[bytes] | None = None
        self.services: list[Service] = []
        for ip in layout.ips:
            for name in ip.workloads:
                addresses = [str(address) for address in plan.external_ips(ip)]
                self.services.append(Service(plan.service_name(ip, name), ip, plan.WORKLOADS[name], addresses))

    def build(self) -> None:
        """Install metallb-py, and create the story's objects. Nothing is awaited."""
        layout = self.layout
        if not layout.proxy_health_port:
            self._move_proxy_ports()
        network.build(self, layout)
        components = () if layout.recommended else BASIC
        apply_manifests(self, *components)
        self.user.patch("Deployment", "controller", {"spec": {"replicas": 0}}, namespace=SYSTEM)
        self.user.run("delete", "validatingwebhookconfigurations", "--all")
        self.start_controller()
        for node in layout.web_on:
            events.toggle_web_pod(self, node)
        self.user.apply_documents(workload(name, layout.mail_on) for name in plan.WORKLOADS)
        self.user.apply_documents(plan.configuration(layout))
        # The oldest Service decides where a shared IP goes. In the model all have the same age, and the name decides.
        by_name = sorted(self.services, key=attrgetter("name"))
        self.user.apply_documents(plan.service(service.ip, service.workload.name) for service in by_name)

    def _move_proxy_ports(self) -> None:
        for node in self.nodes:
            script = self.hosts[node].disk / "services" / "kube-proxy"
            script.write_text(f"{script.read_text().rstrip()} {_OTHER_PROXY_PORTS}\n")
            HostService(self.hosts[node], "kube-proxy").restart()

    def start_controller(self) -> None:
        """The controller is killed when the calling thread ends."""
        flags = [f"--kubeconfig={self.paths.kubeconfig}", f"--namespace={SYSTEM}", "--ml-secret-name=memberlist"]
        command = ["setpriv", "--pdeathsig=KILL", sys.executable, "-m", "controller", *CONTROLLER_FLAGS, *flags]
        with (self.paths.logs / "controller.log").open("ab") as log:
            self.controller = subprocess.Popen(command, cwd=REPO_ROOT, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill_controller(self) -> None:
        if self.controller is not None:
            self.controller.kill()
            self.controller.wait()
            self.controller = None

    def services_on(self, host: int) -> list[Service]:
        return [service for service in self.services if service.ip.host == host]

    def with_patient_user(self) -> Cluster:
        """Return a handle whose requests wait while the API server is down, as a user's do in the model."""
        handle = Cluster(self.paths)
        handle.user = _PatientKubectl(self.paths)
        return handle

    def is_rolled_out(self) -> bool:
        """Return whether all Pods are current and ready. Raises CommandError while the API server is down."""
        if any(pod["terminating"] or not pod["ready"] for pod in self.pods()):
            return False
        return self.rolled_out(SYSTEM) and self.rolled_out("default")


class _PatientKubectl(Kubectl):
    def _call(self, *request: object) -> bytes:
        def attempt() -> list[bytes | CommandError]:
            try:
                return [Kubectl._call(self, *request)]
            except CommandError as error:
                if error.status in {HTTPStatus.NOT_FOUND, HTTPStatus.CONFLICT}:
                    return [error]
                raise

        (result,) = wait_for(attempt, f"the API server to accept {request[:2]}", retry=CommandError)
        if isinstance(result, CommandError):
            raise result
        return result


@contextmanager
def running(paths: Paths, layout: Layout) -> Iterator[Site]:
    """Run a new lab with a layout within the context. Only its logs stay."""
    lifecycle.down(paths)
    with new_lab(paths, layout.nodes):
        site = Site(paths, layout)
        try:
            site.build()
            yield site
        finally:
            site.kill_controller()
