"""Parses the `match` of an IngressRoute into rules, one for each alternative. Pure.

What is not evaluated, such as a negation or a regular expression for the host, is kept in Rule.unknown.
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
_TOKEN: Final = re.compile(r'`[^`]*`|"(?:[^"\\]|\\.)*"|&&|\|\||!')
_OPERATORS: Final = {"&&": " and ", "||": " or ", "!": " not "}
_PATHS: Final = {"path": PathMatch.EXACT, "pathprefix": PathMatch.PREFIX, "pathregexp": PathMatch.PATTERN}
_DOMAIN: Final = re.compile(r"(?:\\\.[a-z0-9-]+)+(?=\$$)|(?<=\})(?:\.[a-z0-9-]+)+$")
"""The literal end of a HostRegexp, in the syntax of Traefik 3 or 2."""


def alternatives(match: str) -> list[Rule]:
    """Return rules without backends. A request matches if it matches any of them."""
    try:
        if len(match) <= LENGTH_MAX:
            # Apart from its strings and operators, the language is a subset of Python's expressions. Nothing is run.
            return _of_expression(ast.parse(f"({_TOKEN.sub(_in_python, match)})", mode="eval").body)
    except (SyntaxError, ValueError, RecursionError, MemoryError):
        pass
    return [replace(ANY_REQUEST, unknown=("its match",))]


def _in_python(token: re.Match[str]) -> str:
    text = token[0]
    if text.startswith('"'):
        return repr(re.sub(r"\\(.)", r"\1", text[1:-1]))
    return _OPERATORS.get(text) or repr(text[1:-1])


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
            return [replace(ANY_REQUEST, unknown=("a negation",))]
        case ast.Call(func=ast.Name(id=name), args=[_, *_]):
            return _of_matcher(name, list(map(_string, node.args)))
    raise ValueError("not a matcher")


def _string(node: ast.expr) -> str:
    if isinstance(node, ast.Constant) and isinstance(node.value, str):
        return node.value
    raise ValueError("not a string")


def _of_matcher(name: str, values: list[str]) -> list[Rule]:
    matcher = name.lower()
    if matcher in {"header", "headers", "headerregexp", "headersregexp"}:
        return [replace(ANY_REQUEST, needs=(f"header {values[0].lower()}",))]
    if matcher in {"query", "queryregexp"}:
        return [replace(ANY_REQUEST, needs=(f"query parameter {values[0].partition('=')[0]}",))]
    rules = [_of_value(name, value) for value in values]
    if len(values) > 1:
        return [replace(rule, unknown=(f"{name} with several values, which needs Traefik 2's syntax",)) for rule in rules]
    return rules


def _of_value(name: str, value: str) -> Rule:
    matcher = name.lower()
    if matcher in {"host", "hostheader"}:
        unknown = ("a wildcard in Host",) if "*" in value else ()  # Its meaning depends on Traefik's version.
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
    return replace(with_path, host=first.host or second.host, needs=first.needs + second.needs, unknown=unknown)
