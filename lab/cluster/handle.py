"""Starts a real cluster and drives it as its administrator would. Tests, benchmarks and `make cluster` use it.

with running(state_directory) as cluster:
    cluster.install()
    print(cluster.curl(cluster.deploy_web()))
"""

from __future__ import annotations

import base64
import contextlib
import itertools
import json
import os
import shlex
import shutil
import ssl
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from http.client import HTTPException, HTTPSConnection
from pathlib import Path
from typing import Any, Final
from urllib.parse import urlsplit

import yaml

from lab.clients.kubectl import GO_ENV, CommandError
from lab.clients.traffic_runner import TrafficClient
from lab.cluster import binaries, images, preflight
from lab.cluster.host import Host, Service
from lab.faults.model import AnyFault, ApiStop
from lab.network import netns
from lab.network.topology import CLIENT, CONTROL_PLANE, KUBERNETES_SERVICE
from lab.paths import REPO_ROOT, LabError, Paths
from lab.routers import fabric
from lab.routers.model import Bfd, Kind
from lab.routers.process import Daemon
from lab.runtime.processes import BASE_PATH
from lab.supervision import control, lifecycle
from lab.traffic import Attempt
from lab.waiting import TIMEOUT_S, wait_for

PROXY_MODES: Final = ("iptables", "nftables")
NAMESPACE: Final = "metallb-system"
MANIFESTS: Final = REPO_ROOT / "manifests"
WEB_MANIFEST: Final = Path(__file__).with_name("web.yaml")
INGRESS_MANIFEST: Final = Path(__file__).with_name("ingress.yaml")
COMMAND_TIMEOUT_S: Final = 600.0


def up(
    state: Path,
    *,
    version: str = binaries.KUBERNETES,
    proxy_mode: str = "iptables",
    nodes: int = 3,
    stacked: bool = False,
    owner: int = 0,
) -> Cluster:
    """Start Kubernetes with the images loaded and nothing installed. It runs until down(), or until process `owner` exits.

    The control plane has a host of its own, or if `stacked`, runs on every node.

    Raises:
        PrerequisiteError: the host cannot download or run it.
        LabError: it did not come up; only its logs are left.
    """
    paths = Paths(state.resolve())
    preflight.check(paths)
    binaries.install(version)
    archives = images.preloaded()
    flags = [f"--kubernetes={version}", f"--proxy-mode={proxy_mode}", f"--nodes={nodes}", f"--owner={owner}"]
    lifecycle.start_supervisor(paths, "lab.cluster", [*flags, "--stacked"] if stacked else flags)
    try:
        cluster = Cluster(state)
        cluster.wait_nodes()
        for archive in archives:
            cluster.load_image(archive)
        wait_for(lambda: cluster.get("serviceaccount/default"), "kube-controller-manager", retry=CommandError)
        probe = (
            "curl",
            "-sS",
            "--noproxy",
            "*",
            "-m",
            "2",
            "--cacert",
            "/run/disk/ca.crt",
            f"https://{KUBERNETES_SERVICE}/livez",
        )
        wait_for(
            lambda: cluster.run(cluster.nodes[0], *probe),
            f"kube-proxy's rules (logs: {paths.logs})",
            timeout_s=60,
            retry=CommandError,
        )
    except BaseException:
        lifecycle.down(paths)
        raise
    return cluster


@contextlib.contextmanager
def running(state: Path, **options: Any) -> Iterator[Cluster]:
    """Run a cluster within the context; `options` are those of up()."""
    cluster = up(state, owner=os.getpid(), **options)
    try:
        yield cluster
    finally:
        cluster.down()


class Cluster:
    """The cluster that runs in a state directory. A command that fails raises CommandError, unless `check` is false."""

    def __init__(self, state: Path) -> None:
        self.paths = Paths(state.resolve())
        self.topology = lifecycle.running_topology(self.paths)
        self.kubeconfig = self.paths.kubeconfig
        self.nodes = [node.name for node in self.topology.nodes]
        self.control_planes = [CONTROL_PLANE] if (self.paths.hosts / CONTROL_PLANE).exists() else self.nodes
        self.hosts = {name: Host(self.paths, self.topology, name) for name in (*self.control_planes, *self.nodes)}
        caches = ("KUBECACHEDIR", "HELM_CACHE_HOME", "HELM_CONFIG_HOME", "HELM_DATA_HOME")
        self.env = {
            **os.environ,
            **GO_ENV,
            **dict.fromkeys(caches, str(self.paths.api / "cache")),
            "KUBECONFIG": str(self.kubeconfig),
            "PATH": f"{self.paths.binaries}:{Path(sys.executable).parent}:{BASE_PATH}",
        }

    def down(self) -> None:
        """Remove the cluster; its logs stay."""
        lifecycle.down(self.paths)

    # Commands

    def _execute(self, command: Sequence[str | Path], stdin: str = "", *, check: bool) -> subprocess.CompletedProcess[str]:
        done = subprocess.run(
            command,
            input=stdin,
            env=self.env,
            cwd=REPO_ROOT,
            capture_output=True,
            text=True,
            timeout=COMMAND_TIMEOUT_S,
            check=False,
        )
        if check and done.returncode:
            raise CommandError(f"{' '.join(map(str, command))}: {done.stderr.strip() or done.stdout.strip()}")
        return done

    def kubectl(self, *arguments: str | Path, stdin: str = "", check: bool = True) -> str:
        """Return the output of kubectl."""
        return self._execute(["kubectl", *arguments], stdin, check=check).stdout

    def helm(self, *arguments: str | Path, stdin: str = "", check: bool = True) -> str:
        """Return the output of helm."""
        return self._execute(["helm", *arguments], stdin, check=check).stdout

    def lbctl(self, *arguments: str | Path) -> subprocess.CompletedProcess[str]:
        """Run lbctl as on a workstation, which reaches nothing but the API server."""
        return self._execute(["lbctl", *arguments], check=False)

    def run(self, machine: str, *command: str, stdin: str = "", check: bool = True) -> str:
        """Return the output of a command on a node, the control plane, the client or a router."""
        host = self.hosts.get(machine)
        entered = host.enter(command) if host else netns.enter(self.topology.netns(machine), command)
        return self._execute(entered, stdin, check=check).stdout

    def apply(self, *documents: str | Mapping[str, Any]) -> str:
        """Apply YAML texts or objects."""
        texts = (each if isinstance(each, str) else json.dumps(each) for each in documents)
        return self.kubectl("apply", "--filename=-", stdin="".join(f"---\n{text}\n" for text in texts))

    def get(self, *arguments: str) -> Any:
        """Return the decoded output of `kubectl get`."""
        return json.loads(self.kubectl("get", "--output=json", *arguments))

    def items(self, path: str) -> list[Any]:
        """Return the objects at a path of the API. Polling with this takes a fraction of kubectl's CPU."""
        config = yaml.safe_load(self.kubeconfig.read_bytes())
        server, token = config["clusters"][0]["cluster"], config["users"][0]["user"]["token"]
        context = ssl.create_default_context(cadata=base64.b64decode(server["certificate-authority-data"]).decode())
        with contextlib.closing(HTTPSConnection(urlsplit(server["server"]).netloc, timeout=30, context=context)) as connection:
            try:
                connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
                return list(json.load(connection.getresponse())["items"])
            except (OSError, HTTPException, ValueError, KeyError) as error:
                raise CommandError(f"cannot list {path}: {error!r}") from error

    def api(self) -> Any:
        """Return an ApiClient of the `kubernetes` package, which is a context manager."""
        from kubernetes.config import new_client_from_config  # noqa: PLC0415 - Slow to import.

        return new_client_from_config(str(self.kubeconfig))

    # Installation

    def load_image(self, archive: Path | bytes) -> None:
        """Import an OCI or Docker archive on every node."""
        content = archive if isinstance(archive, bytes) else archive.read_bytes()
        for node in self.nodes:
            command = self.hosts[node].enter(["ctr", "--namespace=k8s.io", "images", "import", "-"])
            subprocess.run(command, input=content, stdout=subprocess.DEVNULL, timeout=COMMAND_TIMEOUT_S, check=True)

    def install(self, kustomize_dir: Path = MANIFESTS) -> None:
        """Install or upgrade metallb-py, and wait for the rollout."""
        self.kubectl("apply", "--kustomize", kustomize_dir)
        self.wait_installed()

    def uninstall(self, kustomize_dir: Path = MANIFESTS) -> None:
        """Delete what install() created, CRDs included."""
        self.kubectl("delete", "--ignore-not-found", "--kustomize", kustomize_dir)

    def wait_nodes(self) -> None:
        """Wait until every node is Ready and has lost the taints of one that is not."""

        def usable(node: Any) -> bool:
            taints = {taint["key"].removeprefix("node.kubernetes.io/") for taint in node["spec"].get("taints", ())}
            return _is_ready(node) and not taints & {"not-ready", "unreachable"}

        def all_usable() -> bool:
            return {node["metadata"]["name"] for node in self.items("/api/v1/nodes") if usable(node)}.issuperset(self.nodes)

        wait_for(all_usable, f"the nodes (logs: {self.paths.logs})", retry=CommandError)

    def wait_installed(self, namespace: str = NAMESPACE) -> None:
        """Wait until the workloads of a namespace are rolled out, and their Pods are running and Ready."""

        def rolled_out() -> bool:
            workloads = (self.items(f"/apis/apps/v1/namespaces/{namespace}/{kind}") for kind in ("deployments", "daemonsets"))
            return all(map(_is_rolled_out, itertools.chain.from_iterable(workloads)))

        def ready() -> bool:
            # After a short power cut the API server still shows the status from before, so ask the node too.
            pods = self.items(f"/api/v1/namespaces/{namespace}/pods?fieldSelector=status.phase=Running")
            return all(_is_ready(pod) and self._status_is_current(pod) for pod in pods)

        wait_for(rolled_out, f"the rollouts in {namespace}", timeout_s=4 * TIMEOUT_S, retry=CommandError)
        wait_for(ready, f"the Pods in {namespace}", retry=CommandError)

    def _status_is_current(self, pod: Any) -> bool:
        reported = {
            status.get("containerID", "").removeprefix("containerd://") for status in pod["status"]["containerStatuses"]
        }
        return reported <= self.hosts[pod["spec"]["nodeName"]].containers().keys()

    def deploy_web(self) -> str:
        """Apply web.yaml; return the external IP of Service `web` once it answers."""
        wait_for(
            lambda: self.apply(self._one_replica_per_node(WEB_MANIFEST)), "the webhook to accept the pool", retry=CommandError
        )
        self.wait_installed("default")
        ip = self.external_ip("web")
        wait_for(lambda: self.curl(ip), f"an answer from {ip}")
        return ip

    def deploy_ingress(self) -> None:
        """Apply ingress.yaml, and wait for its Pods. A Service reaches Traefik on port 80 of the Pods labelled app=ingress."""
        program = binaries.traefik()
        for node in self.nodes:
            (copy := self.hosts[node].disk / program.name).unlink(missing_ok=True)
            try:
                copy.hardlink_to(program)
            except OSError:  # The cache is on another file system.
                shutil.copy(program, copy)
        self.apply(self._one_replica_per_node(INGRESS_MANIFEST))
        self.wait_installed("default")

    def _one_replica_per_node(self, manifest: Path) -> str:
        return manifest.read_text(encoding="utf-8").replace("replicas: 3", f"replicas: {len(self.nodes)}")

    def leader(self) -> str:
        """Return the node that leads kube-controller-manager in a stacked cluster."""
        holder: str = self.get("lease/kube-controller-manager", "-n", "kube-system")["spec"]["holderIdentity"]
        return holder.partition("_")[0]

    def external_ip(self, service: str, namespace: str = "default") -> str:
        """Wait for the first external IP of a Service."""
        output = "--output=jsonpath={.status.loadBalancer.ingress[0].ip}"
        return wait_for(
            lambda: self.kubectl("get", "service", service, "-n", namespace, output), f"an IP for {service}", retry=CommandError
        )

    # The client, which is not a node

    def curl(self, ip: str, port: int = 80) -> str | None:
        """Return the page at an IP address, or None."""
        url = f"http://[{ip}]:{port}/" if ":" in ip else f"http://{ip}:{port}/"
        return self.run(CLIENT, "curl", "--silent", "--fail", "--noproxy", "*", "--max-time", "2", url, check=False) or None

    def announcer(self, ip: str) -> str | None:
        """Return the node that the client's neighbour cache has for an IP address."""
        entry = self.run(CLIENT, "ip", "neighbour", "show", ip)
        return next((node.name for node in self.topology.nodes if node.mac in entry), None)

    @contextlib.contextmanager
    def traffic(self, ip: str, *, port: int = 80, rate: float = 20, timeout_s: float = 1) -> Iterator[list[Attempt]]:
        """Open `rate` HTTP connections a second within the context; yield a list that grows as they end."""
        with TrafficClient(self.topology) as client:
            client.start(ip, port=port, every_s=1 / rate, limit_s=timeout_s)
            yield wait_for(lambda: client.attempts, "the client's first connection")

    # Faults and routers

    def inject(self, fault: AnyFault) -> dict[str, Any]:
        """Apply a fault of lab.faults.model; return the times of lab.faults.injector."""
        return control.call(self.paths, "inject", fault=fault, limit_s=TIMEOUT_S)

    def heal(self, fault: AnyFault | None = None) -> None:
        """End a fault, or all. A node that had no power starts to boot."""
        control.call(self.paths, "heal", fault=fault, limit_s=TIMEOUT_S)

    def kill_container(self, node: str, name: str) -> None:
        """Send SIGKILL to the containers of this name, or of the Pods whose name starts with it."""
        control.call(self.paths, "kill-process", node=node, name=name)

    def service(self, host: str, name: str) -> Service:
        """Return a component such as kube-proxy on a host, to stop or pause it."""
        if not (self.hosts[host].disk / "services" / name).exists():
            raise LabError(f"{host} has no service {name!r}")
        return Service(self.hosts[host], name)

    @contextlib.contextmanager
    def apiserver_flags(self, *flags: str) -> Iterator[None]:
        """Restart kube-apiserver with more flags, and afterwards without them."""
        scripts = [self.hosts[name].disk / "services" / "kube-apiserver" for name in self.control_planes]
        originals = {script: script.read_text().rstrip() for script in scripts}

        def restart(*added: str) -> None:
            self.inject(ApiStop())
            for script, original in originals.items():
                script.write_text(f"{original} {shlex.join(added)}\n")
            self.heal(ApiStop())

        restart(*flags)
        try:
            yield
        finally:
            restart()

    def start_bird(self, *, bfd_ms: int | None = None, **options: Any) -> Daemon:
        """Run BIRD on r1 as the client's only gateway. `options` are those of fabric.configurations()."""
        routers = fabric.configurations(self.topology, kinds=[Kind.BIRD], bfd=Bfd(bfd_ms) if bfd_ms else None, **options)
        control.call(self.paths, "routers", routers=routers)
        router = self.topology.routers[0]
        for gateway in (router.ip, router.ip6):
            self.run(CLIENT, "ip", f"-{gateway.version}", "route", "replace", "default", "via", str(gateway))
        return fabric.running(self.topology)[router.name]

    def stop_bird(self) -> None:
        """Stop the router, if it runs."""
        control.call(self.paths, "routers")


def _is_rolled_out(workload: Any) -> bool:
    """Return whether a Deployment or DaemonSet has all its Pods, and only updated and available ones."""
    status = workload["status"]
    if "replicas" in workload["spec"]:
        wanted, counts = workload["spec"]["replicas"], ["replicas", "updatedReplicas", "availableReplicas"]
    else:
        wanted, counts = status["desiredNumberScheduled"], ["updatedNumberScheduled", "numberAvailable"]
    observed = status.get("observedGeneration") == workload["metadata"]["generation"]
    return observed and all(status.get(count, 0) == wanted for count in counts)


def _is_ready(resource: Any) -> bool:
    return any((each["type"], each["status"]) == ("Ready", "True") for each in resource["status"].get("conditions", ()))
