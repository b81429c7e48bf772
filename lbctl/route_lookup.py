"""Finds the Survey, the routes and Gateways on a request's path, for the subject of `explain` or `probe`; or why it cannot."""

from __future__ import annotations

import argparse

from lbctl.client_probe.request import resolve
from lbctl.facts.api import with_events_of
from lbctl.facts.model import Facts
from lbctl.options import CommandError, credentials
from lbctl.routes import read, survey
from lbctl.routes.model import Survey
from lbctl.routes.url import parse_url
from lbctl.subjects import ROUTING_KINDS, Kind, Subject
from metallb_py.kube.client import KubeClient


class Lookup:
    """Looks up a URL, a route, a Gateway or the routes to a Service.

    Create it before collect.py fills in a default for `options.namespace`. `web_requests` is passed on to pod_ports.read().
    """

    def __init__(self, subject: Subject, options: argparse.Namespace, *, web_requests: bool) -> None:
        self._web_requests = web_requests
        self.subject = subject
        self._options = options
        self._namespace: str | None = options.namespace
        self.url = parse_url(subject.name) if subject.kind is Kind.URL else None
        self.resolved = () if self.url is None else resolve(self.url.host)
        self.survey: Survey | None = None
        self.not_found = ""
        """A sentence, if the object is known not to exist."""
        self.error = "following a request needs the API server; pass --kubeconfig, or name the ingress controller's Service"
        """The message to show if neither `survey` nor `not_found` is set."""

    async def read(self, client: KubeClient, facts: Facts) -> Facts:
        """Look up a subject that is no Service; return the facts with what its path needs."""
        names_object = self.subject.kind in ROUTING_KINDS and not self.subject.is_service(facts)
        if self.url is None and not names_object:
            return facts
        namespace = self._namespace or credentials(self._options).namespace() or "default"
        if self.url is not None:
            facts = await survey.with_pods(client, facts)
            self.survey = survey.of_request(await read.routing(client, namespace), self.url, self.resolved, facts)
        else:
            given_namespace, _, name = self.subject.name.rpartition("/")
            namespace = given_namespace or namespace
            await self._read_object(client, namespace, name)
        return await self._complete(client, facts, namespace)

    async def read_backend(self, client: KubeClient, facts: Facts, key: str) -> Facts:
        """Look up the routes to a Service, unless it is a LoadBalancer itself."""
        service = facts.service(key)
        if service is None or service.spec.type == "LoadBalancer":
            return facts
        self.survey = await survey.of_backend(client, service.metadata.namespace, key)
        return await self._complete(client, facts, service.metadata.namespace)

    async def _read_object(self, client: KubeClient, namespace: str, name: str) -> None:
        kind = ROUTING_KINDS[self.subject.kind]
        try:
            self.survey = await survey.of_object(client, kind, namespace, name)
        except CommandError as error:
            self.error = str(error)
            return
        if self.survey is None:
            nor_service = f", nor Service {self.subject.or_service}" if self.subject.or_service else ""
            or_crds = "" if kind == "Ingress" else ", and that its CRD is installed"
            self.not_found = f"{kind} {namespace}/{name} not found{nor_service}; check the namespace (-n){or_crds}."

    async def _complete(self, client: KubeClient, facts: Facts, namespace: str) -> Facts:
        if self.survey is None:
            return facts
        self.survey = await survey.with_lists(client, self.survey, namespace)
        self.survey = await survey.with_secrets(client, self.survey)
        kinds = {named.kind for named in (*self.survey.entries, *self.survey.routes)}
        facts = await with_events_of(client, facts, sorted(kinds))
        facts = await survey.with_backends(client, facts, self.survey, namespace, web_requests=self._web_requests)
        self.survey = await survey.with_config_maps(client, self.survey, facts)
        return facts
