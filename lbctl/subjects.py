"""What `lbctl explain` and `probe` are asked about: a Service, an IP, a node, a URL, or an object that routes requests."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import dataclass
from enum import StrEnum
from typing import Final

from config.text import TextError, quoted
from config.values import parse_address
from lbctl.facts.model import Facts
from lbctl.options import CommandError


class Kind(StrEnum):
    """A kind of subject."""

    SERVICE = "svc"
    IP = "ip"
    NODE = "node"
    INGRESS = "ingress"
    GATEWAY = "gateway"
    HTTP_ROUTE = "httproute"
    URL = "url"
    INGRESS_ROUTE = "ingressroute"


ROUTING_KINDS: Final = {
    Kind.INGRESS: "Ingress",
    Kind.GATEWAY: "Gateway",
    Kind.HTTP_ROUTE: "HTTPRoute",
    Kind.INGRESS_ROUTE: "IngressRoute",
}
_SPELLINGS: Final = {
    **dict.fromkeys(("svc", "service", "services"), Kind.SERVICE),
    **dict.fromkeys(("no", "node", "nodes"), Kind.NODE),
    **dict.fromkeys(("ing", "ingress", "ingresses"), Kind.INGRESS),
    **dict.fromkeys(("gtw", "gateway", "gateways"), Kind.GATEWAY),
    **dict.fromkeys(("httproute", "httproutes"), Kind.HTTP_ROUTE),
    **dict.fromkeys(("ingressroute", "ingressroutes"), Kind.INGRESS_ROUTE),
}
"""As in kubectl."""


@dataclass(frozen=True, slots=True)
class Subject:
    """What the command line names. `or_service` is the Service that the same word means as NAMESPACE/NAME."""

    kind: Kind
    name: str
    or_service: str = ""

    def is_service(self, facts: Facts) -> bool:
        """Return whether it means a Service. `ingress/web` does if a namespace `ingress` has a Service `web`."""
        if self.kind is Kind.SERVICE:
            return True
        reported = facts.allocation(self.or_service) is not None or bool(facts.elections(self.or_service))
        return reported or facts.service(self.or_service) is not None


def parse(word: str, name: str | None) -> Subject:
    """Return the subject of `explain WORD [NAME]`.

    Raises:
        CommandError: NAME follows something that is not a kind.
    """
    if name is not None:
        if word not in _SPELLINGS:
            raise CommandError(
                f"cannot explain the kind {quoted(word)}; use svc NAME, or node, ingress, gateway, httproute or ingressroute"
            )
        return Subject(_SPELLINGS[word], name)
    if "://" in word:
        return Subject(Kind.URL, word)
    with suppress(TextError):
        return Subject(Kind.IP, str(parse_address(word)))
    prefix, _, rest = word.partition("/")
    kind = _SPELLINGS.get(prefix, Kind.SERVICE)
    if rest and kind is not Kind.SERVICE:
        return Subject(kind, rest, or_service=word)
    return Subject(Kind.SERVICE, word)
