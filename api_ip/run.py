"""The daemon: feeds the election with frames and checks, and carries out its actions."""

from __future__ import annotations

import asyncio
import random
import socket
from collections.abc import Sequence
from contextlib import ExitStack, closing
from functools import partial
from ipaddress import IPv4Address
from math import inf
from time import monotonic
from typing import Final

from msgspec.structs import replace

from api_ip import connections, server
from api_ip.election import STOP_DELAY_S, Actions, Election
from api_ip.heartbeat import INTERVAL_S, Heartbeat
from api_ip.interface import Interface, Snapshot, check_permission
from api_ip.lan import Lan
from api_ip.other_nics import OtherNics
from api_ip.rank import Rank
from api_ip.readiness import ReadinessCheck
from api_ip.reporting import Reporter
from api_ip.resets import Resets
from api_ip.settings import Settings
from config.api_ip import Problem
from metallb_py.bootstrap.signals import stop_event
from metallb_py.kernel.packets import sockets
from metallb_py.kernel.timer import wait_until
from metallb_py.telemetry.log_protocol import Logger

MIN_STEP_S: Final = 0.05
"""Two steps within this time are followed by a pause of this length, which bounds what a flood of frames costs."""
CONNECT_S: Final = 1.5
"""Long enough for a second SYN."""


class Daemon:
    """One IP on one node."""

    def __init__(self, settings: Settings, log: Logger) -> None:
        self._settings = settings
        self._log = log
        self._reporter = Reporter(str(settings.ip), log)
        self._resets = Resets(settings, self._reporter)
        self._rank = Rank()
        self._election: Election | None = None
        self._step_now = asyncio.Event()
        self._check_now = asyncio.Event()
        self._connect_now = asyncio.Event()
        self._watched: Sequence[socket.socket] = ()
        self._stopping_since = inf
        self._exit_at = inf

    async def run(self) -> None:
        """Run until SIGTERM, or until only a new container can read the credentials.

        Raises:
            OSError: a capability is missing, or the health port is in use.
        """
        check_permission()
        sockets.open_socket().close()  # Fails without CAP_NET_RAW.
        settings = self._settings
        health_server = await server.start(str(settings.health_address), settings.health_port, self._reporter.status)
        with closing(health_server):
            async with asyncio.TaskGroup() as group:
                jobs = (self._stop_on_signal, self._check_forever, self._connect_forever)
                tasks = [group.create_task(job()) for job in jobs]
                await self._run_until_stopped()
                for task in tasks:
                    task.cancel()

    async def _run_until_stopped(self) -> None:
        """Choose the interface and run on it, and choose again whenever it changes or fails."""
        settings = self._settings
        while self._exit_at == inf:
            try:
                interface = Interface(settings.ip, settings.interface)
                await self._run_on(interface)
            except OSError as error:  # Exiting would add the kubelet's backoff to a late DHCP lease.
                self._reporter.problem(Problem.INTERFACE, f"{settings.interface}: {error}".removeprefix(": "))
                self._reporter.holder("interfaceUnusable", holding=False)
                await asyncio.sleep(INTERVAL_S)

    async def _stop_on_signal(self) -> None:
        await stop_event().wait()
        self._stop(within_s=STOP_DELAY_S + self._settings.timeout_s)

    def _stop(self, within_s: float) -> None:
        self._stopping_since = monotonic()
        self._exit_at = self._stopping_since + within_s
        self._step_now.set()

    async def _check_forever(self) -> None:
        with closing(ReadinessCheck(self._settings, self._reporter, self._rank)) as check:
            ready = False
            while not check.needs_new_mounts():
                requested = self._check_now.is_set()
                was_ready = ready
                began = monotonic()
                self._check_now.clear()
                ready = await check.ready()
                if self._election is not None:
                    self._election.on_check(monotonic(), began, ready=ready)
                if requested or ready != was_ready:
                    self._step_now.set()
                first_failure = was_ready and not ready
                if not first_failure:  # That one is checked again at once.
                    await wait_until(self._check_now, began + INTERVAL_S)
        self._log.info("restarting_for_new_credentials", files=self._settings.files)
        self._stop(within_s=0)  # Without an offer: the standbys wait for longer than a restart takes.

    async def _connect_forever(self) -> None:
        connect = partial(connections.try_connect, self._settings.ip, self._settings.api_port, CONNECT_S)
        error: OSError | None = None
        while await self._connect_now.wait():
            if error is None:
                error = await connect()
                connected_on_link = False
            else:  # Find out whether this node's own routes are to blame, such as those of a VPN.
                error, error_on_link = await asyncio.gather(connect(), connect(self._reporter.status.interface))
                connected_on_link = error_on_link is None
            self._connect_now.clear()
            if self._election is not None:
                self._election.on_connection(error, connected_on_link=connected_on_link)

    async def _run_on(self, interface: Interface) -> None:
        """Take part in the election until the process stops, the MAC address changes, or the node's address has moved."""
        ip = self._settings.ip
        initial = interface.snapshot()
        self._reporter.status.interface = interface.name
        jitter = random.random()  # noqa: S311 - not a secret
        bound = initial.bound or self._reporter.status.holder
        election = Election(initial.mac, self._settings.timeout_s, jitter, monotonic(), bound=bound, rank=self._rank)
        self._election = election
        with ExitStack() as stack:
            lan = Lan(ip, interface, stack)
            other_nics = OtherNics(ip, interface, stack) if isinstance(ip, IPv4Address) else None
            stack.callback(self._watch)
            stepped_at = -inf
            while True:
                link = interface.snapshot()
                if link.mac != initial.mac:
                    return
                if link.displaced and interface.superseded():
                    if link.bound:
                        interface.unbind()
                    return
                self._step_now.clear()
                election.stopping_since = self._stopping_since
                now = monotonic()  # Before the sockets are read, so that a stall in between cannot look like silence.
                next_sockets = self._receive(now, election, lan, other_nics)
                if link.bound_by_other_program:
                    election.on_bound_by_other_program(now)
                actions = election.step(now, usable=not link.fault)
                self._apply(now, election, actions, interface, lan, link)
                self._reporter.election(now, election, self._rank, link)
                exit_at = self._exit_at if election.holding else self._stopping_since  # Only a holder waits for a successor.
                if now >= exit_at:
                    if election.holding and not link.fault:
                        interface.bind(election.last_lifetime_s())
                    return
                if now < stepped_at + MIN_STEP_S:
                    self._watch()
                    await asyncio.sleep(MIN_STEP_S)
                stepped_at = now
                self._watch(next_sockets)
                await wait_until(self._step_now, election.wake_at)

    def _watch(self, wanted: Sequence[socket.socket] = ()) -> None:
        """Let frames on exactly these sockets cause a step."""
        if wanted != self._watched:
            loop = asyncio.get_running_loop()
            for source in self._watched:
                loop.remove_reader(source)
            for source in wanted:
                loop.add_reader(source, self._step_now.set)
            self._watched = wanted

    def _receive(self, now: float, election: Election, lan: Lan, other_nics: OtherNics | None) -> list[socket.socket]:
        """Report what has arrived; return the sockets to wait for."""
        # Read the other NICs first, or a heartbeat that arrives in between would seem to have missed the IP's interface.
        elsewhere = list(other_nics.heartbeats()) if other_nics else []
        for mac in lan.answers():
            from_own_nic = other_nics is not None and mac in other_nics.macs.values()
            if not from_own_nic:
                election.on_answer(now, mac)
        heartbeats = lan.heartbeats()
        copies = lan.copies()
        for heartbeat in heartbeats:
            if heartbeat.mac != election.mac:
                election.on_heartbeat(now, heartbeat)
                self._resets.stranded.remember(now, heartbeat.clients)
        for heartbeat in copies:
            election.on_heartbeat(now, heartbeat, copy=True)
        for heartbeat, same_segment in elsewhere:
            election.on_heartbeat_elsewhere(now, heartbeat, same_segment=same_segment)
        if other_nics:
            other_nics.confirm(copies)
            other_nics.introduce(now)
        if lan.had_traffic():
            election.on_traffic(now)
        serving = election.holding and self._reporter.status.api_server_ready
        if heartbeats or serving:  # A step costs CPU, so the copies wait for the next one.
            return [lan.heartbeat_socket]
        return [lan.heartbeat_socket, lan.copy_socket]

    def _apply(self, now: float, election: Election, actions: Actions, interface: Interface, lan: Lan, link: Snapshot) -> None:
        """Carry out the actions of a step, and bind or unbind the IP to match the election."""
        held = link.bound or self._reporter.status.holder  # Both still show the state before the step.
        if heartbeat := actions.heartbeat:
            if election.holding:
                if not held:
                    self._resets.abort_local()  # This node's connections to the previous holder.
                self._bind(interface, link, election.lifetime_s)
                heartbeat = self._with_clients(now, heartbeat)
            lan.send_heartbeat(heartbeat, link, announce=actions.announce)
        if actions.announce:
            self._resets.reset_stranded(now)
        if actions.probe:
            lan.probe(link)
        if actions.check:
            self._check_now.set()
        if actions.connect and link.in_subnet:
            self._connect_now.set()
        released = held and not election.holding
        if released and not link.bound_by_other_program:
            self._unbind(interface)
        self._resets.retry()

    def _bind(self, interface: Interface, link: Snapshot, lifetime_s: int) -> None:
        """Bind the IP, or renew its lifetime."""
        if link.bound_first and self._settings.ip.version == 4:
            # The kubelet and kubeadm take the first address for the node's. Binding the IP anew moves it to the end.
            interface.unbind()
        interface.bind(lifetime_s)

    def _unbind(self, interface: Interface) -> None:
        """Remove the IP, and end the connections that use it."""
        self._resets.abort_local()  # The kernel can send RSTs only while it has the IP.
        interface.unbind()
        self._resets.abort_local()  # Local clients may have reconnected in between.

    def _with_clients(self, now: float, heartbeat: Heartbeat) -> Heartbeat:
        """Add some of this holder's clients to its heartbeat, so that a successor can reset them."""
        clients = self._resets.next_page(now)
        if self._resets.own.has_new_client:
            self._rank.reachability.on_reached(now)
        return replace(heartbeat, clients=clients)
