"""Renders the dashboard from page.html. Values come from users and routers, so all are truncated and escaped."""

from __future__ import annotations

import time
from dataclasses import dataclass
from functools import cache
from importlib import resources
from typing import Final

import jinja2

from config.text import MESSAGE_MAX, sanitize
from lbctl.dashboard.view import View
from lbctl.output.advice import qualified

STALE_AFTER_S: Final = 18
"""The page checks once a second, so it never shows data of 20 s as current."""


@dataclass(frozen=True, slots=True)
class Reading:
    """The newest data, when its read began in Unix seconds, and why the latest read has failed, if it has."""

    view: View
    began_at: float
    error: str = ""

    @property
    def revision(self) -> str:
        """A word that changes with each read."""
        return str(hash((self.began_at, self.error)))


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


def page(reading: Reading, now: float) -> str:
    """Return the page as HTML."""
    at = time.strftime("%H:%M:%S", time.localtime(reading.began_at))
    age_s = round(now - reading.began_at, 1)
    return _template().render(reading=reading, at=at, age_s=age_s, stale_after_s=STALE_AFTER_S, qualified=qualified)
