"""Renders the dashboard from page.html. Values come from users and routers, so all are truncated and escaped."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache
from importlib import resources

import jinja2

from config.text import MESSAGE_MAX, sanitize
from lbctl.dashboard.view import View
from lbctl.output.advice import qualified


@dataclass(frozen=True, slots=True)
class Freshness:
    """The revision of the page, when its data was read, its age, and why it is stale, if it is."""

    revision: str
    at: str
    age_s: int
    stale: str = ""


def asset(name: str) -> str:
    """Return a file of this package, which may be in a zip archive."""
    return resources.files("lbctl.dashboard").joinpath(name).read_text(encoding="utf-8")


def _printable(value: object) -> object:
    if value is None:
        return "?"
    return value if hasattr(value, "__html__") else sanitize(str(value), MESSAGE_MAX)


@cache
def _template() -> jinja2.Template:
    environment = jinja2.Environment(
        autoescape=True, undefined=jinja2.StrictUndefined, finalize=_printable, trim_blocks=True, lstrip_blocks=True
    )
    return environment.from_string(asset("page.html"))


def page(view: View, freshness: Freshness) -> str:
    """Return the page as HTML."""
    return _template().render(view=view, freshness=freshness, qualified=qualified)
