"""Runs api-ip's election on several nodes in virtual time, with a model of their kernels, API servers and LAN."""

import heapq
import itertools
import random
from math import inf

from api_ip.election import INTERVAL_S, Election

TIMEOUT_S = 2.5


class Node:
    def __init__(self, lan, number):
        self.lan, self.mac = lan, bytes([2, 0, 0, 0, 0, number])
        self.election = None
        self.ready = self.carrier = True
        self.side = 0
        self.bound_until = self.paused_until = self.deaf_until = -inf
        self.inbox = []
        self._check_at = self._wake_at = -inf

    @property
    def bound(self):
        return self.lan.now < self.bound_until

    def start(self):
        self.election = Election(self.mac, TIMEOUT_S, self.lan.random.random(), self.lan.now, bound=self.bound)
        self.inbox, self._check_at = [], -inf
        self.step()

    def kill(self):
        self.election = None

    def power_off(self):
        self.election, self.bound_until = None, -inf

    def pause(self, seconds, *, deaf=False):
        """Stop the process. With `deaf` the kernel stops too, and frames are lost, as in a paused virtual machine."""
        self.paused_until = self.lan.now + seconds
        self.deaf_until = self.paused_until if deaf else -inf
        self.lan.at(self.paused_until, self.step)

    def receive(self, sender, frame):
        if self.lan.now < self.deaf_until:
            return
        if frame != "probe":
            self.inbox.append((sender.mac, frame))
            self.step()
        elif self.bound:
            self.lan.send(self, "answer", [sender])

    def step(self):
        lan, election, now = self.lan, self.election, self.lan.now
        if election is None or now < self.paused_until:
            return
        held = election.holding
        if now >= self._check_at:
            election.on_check(now, now, ready=self.ready)
            self._check_at = now + INTERVAL_S
        while self.inbox:
            mac, frame = self.inbox.pop(0)
            if frame == "answer":
                election.on_answer(now, mac)
            else:
                election.on_heartbeat(now, mac, frame)
        actions = election.step(now, carrier=self.carrier)
        assert election.wake_at > now
        if election.holding and not held:
            lan.claims.append(self)
        if held and not election.holding:
            self.bound_until = -inf
        if actions.heartbeat:
            self.bound_until = now + election.lifetime_s
        for frame in filter(None, (actions.heartbeat, actions.announce and "answer", actions.probe and "probe")):
            lan.send(self, frame, lan.nodes)
        if actions.check:
            self._check_at = now + 0.01
        if (wake_at := min(election.wake_at, self._check_at)) != self._wake_at:
            self._wake_at = wake_at
            lan.at(wake_at, self.step)


class Lan:
    """Starts with one holder, whose MAC address has a random rank."""

    def __init__(self, seed, size=3):
        self.random, self.now, self.loss = random.Random(seed), 0.0, 0.0  # noqa: S311
        self.nodes = [Node(self, number) for number in self.random.sample(range(size), size)]
        self.holder, *self.standbys = self.nodes
        self.claims, self._events, self._order = [], [], itertools.count()
        for node in self.nodes:
            node.start()
            self.run(3 + self.random.random())
        assert self.claims == [self.holder]
        self.claims.clear()

    def holders(self):
        return [node for node in self.nodes if node.bound]

    def at(self, time, action, *arguments):
        heapq.heappush(self._events, (time, next(self._order), action, arguments))

    def send(self, sender, frame, receivers):
        for node in receivers:
            connected = node is not sender and node.side == sender.side and node.carrier and sender.carrier
            if connected and self.random.random() >= self.loss:
                self.at(self.now + 0.002, node.receive, sender, frame)

    def run(self, seconds):
        end = self.now + seconds
        while self._events and self._events[0][0] <= end:
            self.now, _, action, arguments = heapq.heappop(self._events)
            action(*arguments)
        self.now = end
