"""The check of `lbctl doctor` that follows every route as `lbctl explain` does, but tries no Pod. Pure."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from lbctl.analysis.doctor.framework import CheckResult
from lbctl.analysis.requests.path import follow_each
from lbctl.analysis.requests.results import some
from lbctl.facts.model import Facts
from lbctl.routes.model import Survey

_EMPTY: Final = CheckResult("routes", "the objects of Ingresses and other routes show no fault", ())


def results(survey: Survey, facts: Facts) -> list[CheckResult]:
    """Return the result; none in a cluster without routes. A broken route is a warning, because the installation works."""
    routing = survey.routing
    left_out = []
    if not routing.ingresses.complete or routing.unlisted:
        left_out.append("the routes of all namespaces could not be listed")
    if routing.other_routes:
        left_out.append(f"lbctl does not follow {some(routing.other_routes)}")
    if not survey.routes:
        return [replace(_EMPTY, known=False, skipped="no routes to check", left_out=tuple(left_out))] if left_out else []
    left_out.append("the routes' certificates, backend ports and unknown settings; `lbctl explain` lists those of each")
    warnings = []
    for followed in follow_each(survey, facts):
        warnings += [replace(finding.of_service(str(followed.route)), advisory=True) for finding in followed.findings]
    return [replace(_EMPTY, warnings=tuple(dict.fromkeys(warnings)), left_out=tuple(left_out), untestable=tuple(left_out))]
