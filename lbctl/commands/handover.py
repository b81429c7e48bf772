"""`lbctl handover svc/OLD svc/NEW`: transfers a Service's external IP to another Service.

It runs the preflight checks (lbctl.analysis.planners.transfer_preflight), annotates both Services, waits for the controller
(controller.decide.transfer) and removes the annotations. The result comes from the Services' status, never from annotations,
which anybody can copy.
"""

from __future__ import annotations

import argparse
import asyncio
import signal
import sys
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from typing import Final

from config.model import ServiceKey
from config.transfer import HAND_OVER_TO, TAKE_OVER_FROM, TransferRole, TransferState
from controller import observe
from controller.decide.transfer import in_progress, refusal, took_over
from lbctl.analysis.daemons import steering
from lbctl.analysis.planners.transfer_preflight import Backend, check, ips_of
from lbctl.commands.explain import service_key
from lbctl.facts import api, connect, daemons, installation
from lbctl.options import (
    EXIT_OK,
    EXIT_PROBLEM,
    CommandError,
    add_connection_flags,
    add_installation_flag,
    add_timeout_flag,
    complete_names,
)
from lbctl.output.formats import format_message
from lbctl.output.shell import pasteable, shell_text
from lbctl.output.terminal import progress
from metallb_py.kube import objects
from metallb_py.kube.auth import Credentials
from metallb_py.kube.client import KubeClient
from metallb_py.kube.errors import Forbidden, KubeError, NotFound
from metallb_py.kube.resources import ENDPOINT_SLICES, SERVICES

POLL_S: Final = 0.2
CONFIRM_S: Final = 2.0
"""How long a failure must last to count: the controller may not have seen the latest change yet."""
NO_ADDRESS: Final = "{0} has no external IP to transfer; see `lbctl explain {0}`"
INTERRUPTED: Final = 128 + signal.SIGINT


def configure(parser: argparse.ArgumentParser) -> None:
    """Add the arguments."""
    parser.description = (
        "Transfer a Service's external IP to another Service, after checking that it stays reachable and that a rollback "
        "works. Open connections break if another node has to announce the IP (externalTrafficPolicy: Local). "
        "Measured only for TCP over layer 2, with kube-proxy in iptables and nftables mode."
    )
    parser.epilog = "example: lbctl handover svc/ingress-nginx-controller svc/haproxy -n ingress"
    source = parser.add_argument("old", metavar="svc/OLD", help="source Service (svc/NAME or NAMESPACE/NAME)")
    complete_names(source, "services")
    target = parser.add_argument("new", metavar="svc/NEW", help="target Service")
    complete_names(target, "services")
    parser.add_argument("-n", "--namespace", help="namespace of both Services (default: from the kubeconfig context)")
    parser.add_argument("--force", action="store_true", help="continue even if a preflight check fails")
    add_timeout_flag(parser, 60.0, "how long to wait")
    add_installation_flag(parser)
    add_connection_flags(parser)


def run(options: argparse.Namespace) -> int:
    """Run the subcommand; exit status 0 means that the IP has moved."""

    async def act(client: KubeClient, credentials: Credentials) -> int:
        options.namespace = options.namespace or credentials.namespace() or "default"
        old = ServiceKey(service_key(options.old, options.namespace))
        new = ServiceKey(service_key(options.new, options.namespace))
        return await _Transfer(client, old, new, options).run()

    return connect.run("handover", act, options)


class _Stage(Enum):
    """How far a transfer is when the command starts. An earlier run may have been interrupted."""

    NOT_STARTED = auto()
    STARTED = auto()
    """The controller works on this very transfer."""
    MOVED = auto()
    """The target has the IPs already."""
    STALE = auto()
    """The target's annotations say that it has taken the IPs, but its status does not."""
    BLOCKED = auto()
    """One of the Services is in another transfer."""


def _stage(old: objects.Service, new: objects.Service) -> _Stage:
    source = observe.service(old)
    target = observe.service(new)
    target_asks = target.transfer_request.source == source.key
    has_taken_ips = took_over(target, source.key) and bool(ips_of(new))
    if has_taken_ips and (target_asks or in_progress(target)):
        return _Stage.MOVED
    claims_to_have_taken = target.recorded.transfer_state == TransferState(TransferRole.TOOK, source.key)
    if claims_to_have_taken and target_asks:
        return _Stage.STALE
    gives_to_target = source.recorded.transfer_state == TransferState(TransferRole.GIVES, target.key)
    if gives_to_target and in_progress(source) and ips_of(old):
        return _Stage.STARTED
    return _Stage.BLOCKED if in_progress(source) or in_progress(target) else _Stage.NOT_STARTED


@dataclass(slots=True)
class _Transfer:
    """One run of the subcommand. `ips` are the IPs to move, once they are known."""

    client: KubeClient
    old: ServiceKey
    new: ServiceKey
    options: argparse.Namespace
    ips: tuple[str, ...] = ()

    async def run(self) -> int:
        if self.old == self.new:
            return _report(f"source and target are both {self.old}; specify two different Services")
        readable: dict[ServiceKey, objects.Service] = {}
        for key in (self.old, self.new):
            with suppress(Forbidden):
                service = await self._get(key)
                if service is None:
                    return _report(f"Service {key} not found; check the namespace (-n, or NAMESPACE/NAME)")
                readable[key] = service
        if len(readable) == 2:
            problem = await self._prepare(readable[self.old], readable[self.new])
        else:
            problem = await self._prepare_one_side(readable)
        if problem:
            return _report(problem)
        try:
            left_to_owners = []
            for key in (self.old, self.new):
                requested = key in readable and await self._request(key)
                if not requested:
                    left_to_owners.append(self._command(key))
            if left_to_owners:
                return _report("; ".join(left_to_owners))
            _report(f"transferring {_join_ips(self.ips)} from {self.old} to {self.new}")
            return await self._follow()
        except asyncio.CancelledError:  # Ctrl-C. A second one ends the process.
            _warn("interrupted; cancelling unless the IP has already moved")
            await self._withdraw()
            status = await self._follow()
            return EXIT_OK if status == EXIT_OK else INTERRUPTED
        except KubeError as error:
            raise CommandError(f"{error.message}; the transfer may continue, so check both Services") from error

    async def _prepare_one_side(self, readable: dict[ServiceKey, objects.Service]) -> str:
        """Run the checks that need only one readable Service; return why the transfer must not start."""
        _warn("ports, advertisements and the rollback were not checked: no permission to get both Services")
        if self.old in readable and not ips_of(readable[self.old]):
            return NO_ADDRESS.format(shell_text("{}", self.old))
        if self.new in readable and not self.options.force:
            target = await self._backend(readable[self.new])
            return target.outage
        return ""

    async def _prepare(self, old: objects.Service, new: objects.Service) -> str:
        """Determine the IPs, and run the preflight checks unless resuming; return why the transfer must not start."""
        self.ips = ips_of(old)
        match _stage(old, new):
            case _Stage.MOVED:
                self.ips = ips_of(new)
                return ""
            case _Stage.STARTED:
                return ""
            case _Stage.STALE:
                remove = _annotate_command(self.new, f"{TAKE_OVER_FROM}-")
                return (
                    f"{self.new} has stale transfer annotations that do not match its status. "
                    f"To start a new one, first run: {remove}"
                )
            case _Stage.BLOCKED:
                busy = self.old if in_progress(observe.service(old)) else self.new
                return f"{busy} has another transfer in progress; retry when it has finished"
            case _Stage.NOT_STARTED:
                return await self._preflight(old, new) if self.ips else NO_ADDRESS.format(shell_text("{}", self.old))

    async def _preflight(self, old: objects.Service, new: objects.Service) -> str:
        with progress("checking that the IP stays reachable"):
            lb_namespace = self.options.metallb_namespace or await installation.find(self.client, self.options.namespace)
            facts = await api.read(self.client, lb_namespace=lb_namespace, namespace=self.options.namespace)
            source = await self._backend(old)
            target = await self._backend(new)
            if source.is_local or target.is_local:  # The IP may move, so ask whether the speakers keep its connections.
                facts = await daemons.query(self.client, facts)
            result = check(source, target, facts, steering.move_warning(steering.not_forwarding(facts)))
        if result.errors and not self.options.force:
            return (
                f"preflight checks failed, so {self.old} keeps {_join_ips(self.ips)}: {'. '.join(result.errors)}. "
                "Nothing was changed; --force skips these checks"
            )
        for text in (*result.errors, *result.warnings):
            _warn(text)
        return ""

    async def _follow(self) -> int:
        """Wait until the IPs have moved or the handover has failed; report which Service has which IP."""
        now = asyncio.get_running_loop().time
        deadline = now() + self.options.timeout
        healthy_at = now()
        with progress("requested") as update:
            while True:
                old = await self._get(self.old)
                new = await self._get(self.new)
                state = f"{self.new} has {_join_ips(ips_of(new))}; {self.old} has {_join_ips(ips_of(old))}"
                step = _step(old)
                only_at_target = set(ips_of(new)) - set(ips_of(old))
                moved = bool(self.ips) and set(self.ips) <= only_at_target
                if moved and not step:
                    await self._withdraw()
                    return _report(state, EXIT_OK)
                failure = "" if step else self._failure(old, new)
                if not failure:
                    healthy_at = now()
                elif now() - healthy_at >= CONFIRM_S:
                    await self._withdraw()
                    return _report(f"the transfer failed: {failure}. {state}")
                if now() >= deadline:
                    return _report(
                        f"timed out after {self.options.timeout:g} s; the transfer may still complete, see `lbctl status`. "
                        f"{state}"
                    )
                update(step or "waiting for the controller, which runs one transfer at a time")
                await asyncio.sleep(POLL_S)

    def _failure(self, old: objects.Service | None, new: objects.Service | None) -> str:
        """Return why a handover that is not running will not start; empty if it may."""
        if old is None or new is None:
            return f"{self.old if old is None else self.new} was deleted"
        if not self._is_requested(old) or not self._is_requested(new):
            return "it was cancelled because the annotations changed"
        if set(ips_of(old)) != set(self.ips):
            return f"neither Service has {_join_ips(self.ips)}; see {pasteable('lbctl who {}', self.ips[0])}"
        return refusal(observe.service(old))

    def _is_requested(self, service: objects.Service) -> bool:
        request = observe.service(service).transfer_request
        if ServiceKey(service.key) == self.old:
            return request.target == self.new
        return request.source == self.old

    def _annotation(self, key: ServiceKey) -> tuple[str, str]:
        return (HAND_OVER_TO, self.new) if key == self.old else (TAKE_OVER_FROM, self.old)

    def _command(self, key: ServiceKey) -> str:
        command = _annotate_command(key, "=".join(self._annotation(key)))
        return f"no permission to patch {key}. The transfer starts when someone with that permission runs: {command}"

    async def _request(self, key: ServiceKey) -> bool:
        """Annotate one of the Services; return False if that is forbidden."""
        try:
            await self._annotate(key, self._annotation(key))
        except Forbidden:
            return False
        return True

    async def _withdraw(self) -> None:
        """Remove this handover's annotations: a Service recreated with them would take an IP again."""
        for key in (self.old, self.new):
            service = await self._get(key)
            if service is not None and self._is_requested(service):
                await self._annotate(key)

    async def _annotate(self, key: ServiceKey, *annotations: tuple[str, str]) -> None:
        namespace, _, name = key.partition("/")
        patch = {"metadata": {"annotations": {HAND_OVER_TO: None, TAKE_OVER_FROM: None, **dict(annotations)}}}
        with suppress(NotFound):  # _follow reports the deletion.
            await self.client.patch(SERVICES, name, patch, namespace=namespace)

    async def _get(self, key: ServiceKey) -> objects.Service | None:
        namespace, _, name = key.partition("/")
        try:
            return await self.client.get(SERVICES, name, namespace)
        except NotFound:
            return None

    async def _backend(self, service: objects.Service) -> Backend:
        label = f"{objects.SERVICE_NAME_LABEL}={service.metadata.name}"
        try:
            slices, _ = await self.client.list(ENDPOINT_SLICES, namespace=service.metadata.namespace, label_selector=label)
        except Forbidden:
            return Backend(service, None)
        return Backend(service, slices)


def _step(old: objects.Service | None) -> str:
    """Return what the controller is doing with the old Service; empty if no handover is running."""
    if old is None or not in_progress(observe.service(old)):
        return ""
    return "choosing a node that serves both Services" if ips_of(old) else "the IP has moved; waiting for kube-proxy"


def _annotate_command(key: ServiceKey, change: str) -> str:
    namespace, _, name = key.partition("/")
    return pasteable("kubectl annotate --overwrite service {} -n {} {}", name, namespace, change)


def _join_ips(ips: tuple[str, ...]) -> str:
    return " and ".join(ips) or "no external IP"


def _report(text: str, status: int = EXIT_PROBLEM) -> int:
    print(format_message(text), flush=True)
    return status


def _warn(text: str) -> None:
    print(format_message(f"warning: {text}"), file=sys.stderr)
