"""Parses the `match` of an IngressRoute into rules, one for each alternative. Pure.

What is not evaluated, such as a negation or a regular expression for the host, is kept in Rule.unknown. So is a `match` that
neither has the form which is known to work, nor one of the known mistakes.
"""

from __future__ import annotations

import ast
import re
from dataclasses import replace
from itertools import product
from typing import Final

from lbctl.routes.model import PathMatch, Rule

LENGTH_MAX: Final = 4096
ALTERNATIVES_MAX: Final = 256
ANY_REQUEST: Final = Rule("", "/", PathMatch.PREFIX, ())
_STRING: Final = re.compile(r'`[^`]*`|"[^"\\\n]*"')
_TOKEN: Final = re.compile(rf"{_STRING.pattern}|&&|\|\||!")
_CALL: Final = r'[(!\s]*[A-Za-z]+ *\(\s*""(?: *,\s*"")* *\)[ )]*'
_KNOWN_FORM: Final = re.compile(rf"{_CALL}(?:(?:&&|\|\|){_CALL})*\s*")
"""Matchers joined by && or ||. Like the patterns of _MISTAKES, it is applied to a `match` whose strings are emptied."""
_MISTAKES: Final = {
    r"\(\s*'": "single quotes, where backticks belong",
    r"\(\s*[\w/*][^()\"]*\)": "a value without backticks",
    r"\)\s*(?:&|\||,|;|(?i:and|or)\b)?\s*[A-Za-z]+\(": "matchers that are not joined by && or ||",
    r"\) *\n\s*(?:&&|\|\|)": "a line that starts with && or ||, which must end the line before",
    r"^\s*\w+:": "the syntax of Traefik 1",
    r"(?:&&|\|\|)\s*$": "nothing after its last && or ||",
}
_VALUE_COUNTS: Final = {
    **dict.fromkeys(("Host", "HostRegexp", "Path", "PathPrefix", "PathRegexp", "Method", "ClientIP"), (1,)),
    **dict.fromkeys(("Header", "HeaderRegexp"), (2,)),
    **dict.fromkeys(("Query", "QueryRegexp"), (1, 2)),
    **dict.fromkeys(("HostHeader", "Headers", "HeadersRegexp"), ()),
}
"""The matchers, and how many values each takes in Traefik 3."""
_OPERATORS: Final = {"&&": " and ", "||": " or ", "!": " not "}
_PATHS: Final = {"path": PathMatch.EXACT, "pathprefix": PathMatch.PREFIX, "pathregexp": PathMatch.PATTERN}
_HOST: Final = re.compile(r"[A-Za-z0-9_.-]+")
_DOMAIN: Final = re.compile(r"(?:\\\.[a-z0-9-]+)+(?=\$$)|(?<=\})(?:\.[a-z0-9-]+)+$")
"""The literal end of a HostRegexp, in the syntax of Traefik 3 or 2."""


class _MistakeError(ValueError):
    """A `match` that Traefik rejects."""


def alternatives(match: str) -> list[Rule]:
    """Return rules without backends. A request matches if it matches any of them."""
    try:
        if len(match) <= LENGTH_MAX and _has_known_form(match):
            # Apart from its strings and operators, that form is a subset of Python's expressions. Nothing is run.
            rules = _of_expression(ast.parse(f"({_TOKEN.sub(_in_python, match)})", mode="eval").body)
            old_syntax = max(rule.old_syntax for rule in rules)  # Traefik drops all alternatives for a mistake in one.
            return [replace(rule, old_syntax=old_syntax) for rule in rules]
    except _MistakeError as error:
        hosts = re.findall(r"(?i:host)\w*\(\W*([\w.-]+)", match) or [""]
        return [replace(ANY_REQUEST, host=host.lower(), mistake=str(error)) for host in hosts]
    except SyntaxError, ValueError, RecursionError, MemoryError:
        pass
    return [replace(ANY_REQUEST, unknown=("its match",))]


def _has_known_form(match: str) -> bool:
    form = _STRING.sub('""', match)
    if "\\" in form or "//" in form or "/*" in form:  # Go's escapes and comments.
        return False
    for pattern, mistake in _MISTAKES.items():
        if re.search(pattern, form):
            raise _MistakeError(mistake)
    if form.count("(") != form.count(")") or "`" in form:
        raise _MistakeError("a parenthesis or backtick without its partner")
    return _KNOWN_FORM.fullmatch(form) is not None


def _in_python(token: re.Match[str]) -> str:
    return _OPERATORS.get(token[0]) or repr(token[0][1:-1])


def _of_expression(node: ast.expr) -> list[Rule]:
    match node:
        case ast.BoolOp(op=ast.Or()):
            return [rule for operand in node.values for rule in _of_expression(operand)]
        case ast.BoolOp():
            rules = [ANY_REQUEST]
            for operand in node.values:
                further = _of_expression(operand)
                if len(rules) * len(further) > ALTERNATIVES_MAX:
                    raise ValueError("too many alternatives")
                rules = [_both(first, second) for first, second in product(rules, further)]
            return rules
        case ast.UnaryOp(op=ast.Not()):
            _of_expression(node.operand)  # It may have a mistake.
            return [replace(ANY_REQUEST, unknown=("a negation",))]
        case ast.Call(func=ast.Name(id=name), args=[_, *_]):
            values = list(map(_string, node.args))
            old_syntax = _old_syntax(name, values)
            return [replace(rule, old_syntax=old_syntax) for rule in _of_matcher(name, values)]
    raise ValueError("not a matcher")


def _string(node: ast.expr) -> str:
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return node.value
    raise ValueError("not a string")


def _old_syntax(name: str, values: list[str]) -> str:
    """Return what only Traefik 2 accepts in a matcher.

    Raises:
        _MistakeError: no version accepts it.
    """
    spelled = [known for known in _VALUE_COUNTS if name in {known, known.lower(), known.upper(), known.capitalize()}]
    if not spelled:
        raise _MistakeError(f"the unknown matcher {name}")
    if spelled[0] in {"Path", "PathPrefix"} and not values[0].startswith("/"):
        raise _MistakeError("a path that does not start with /")
    if not all(values):
        raise ValueError("an empty value")
    counts = _VALUE_COUNTS[spelled[0]]
    if not counts:
        return name
    return "" if len(values) in counts else f"{name} with {len(values)} values"


def _of_matcher(name: str, values: list[str]) -> list[Rule]:
    matcher = name.lower()
    unknown = (name,) if matcher.endswith("regexp") else ()
    if matcher in {"header", "headers", "headerregexp", "headersregexp"}:
        return [replace(ANY_REQUEST, needs=(f"header {values[0].lower()}",), unknown=unknown)]
    if matcher in {"query", "queryregexp"}:
        return [replace(ANY_REQUEST, needs=(f"query parameter {values[0].partition('=')[0]}",), unknown=unknown)]
    return [_of_value(name, value) for value in values]


def _of_value(name: str, value: str) -> Rule:
    matcher = name.lower()
    if matcher in {"host", "hostheader"}:
        unknown = () if _HOST.fullmatch(value) else (f"the host {value}",)  # A wildcard's meaning depends on the version.
        host = re.sub(r"^\*+", "*", value.lower().removesuffix("."))
        return replace(ANY_REQUEST, host="" if host == "*" else host, unknown=unknown)
    if matcher == "hostregexp":
        domain = None if "|" in value else _DOMAIN.search(value)
        host = "" if domain is None else "*" + domain[0].replace("\\", "")
        return replace(ANY_REQUEST, host=host, unknown=(name,))
    if matcher in {"path", "pathprefix"} and "{" in value:
        return Rule("", value.partition("{")[0], PathMatch.PREFIX, (), unknown=(f"a placeholder in {name}",))
    if matcher in _PATHS:
        return Rule("", value, _PATHS[matcher], ())
    if matcher == "method":
        return replace(ANY_REQUEST, needs=() if value.upper() == "GET" else (f"method {value}",))
    return replace(ANY_REQUEST, unknown=(name,))


def _both(first: Rule, second: Rule) -> Rule:
    """Return the rule for requests that match two rules."""
    unknown = first.unknown + second.unknown
    if first.host and second.host and first.host != second.host:
        unknown += ("a second host",)
    paths = [rule for rule in (first, second) if (rule.path, rule.match) != (ANY_REQUEST.path, ANY_REQUEST.match)]
    if len(paths) > 1:
        unknown += ("a second path",)
    with_path = paths[0] if paths else first
    combined = replace(with_path, host=first.host or second.host, needs=first.needs + second.needs, unknown=unknown)
    return replace(combined, old_syntax=first.old_syntax or second.old_syntax)
