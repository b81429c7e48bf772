"""Every value in a command that lbctl or `make deploy` advises is quoted by lbctl/output/shell.py."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
BUILDERS = {"pasteable", "shell_text"}
MAY_IMPORT_SHLEX = {"lbctl/output/shell.py", "lbctl/commands/complete.py"}
"""The second one rebuilds the line that the user is typing."""
VALUE = "\0"
PROGRAMS = "kubectl|helm|lbctl|metallb-py|make|curl|ssh|ip|tcpdump|nft|iptables|sysctl|ethtool|cp|docker|podman|sudo|vtysh"
IN_BACKTICKS = re.compile(rf"`(?:(?:{PROGRAMS}) [^`]*{VALUE}|{VALUE} [a-z-])[^`]*`")
BARE = re.compile(rf"(?:^|\b(?:run|use|see|with) |: )(?:kubectl|helm|lbctl|curl|ssh)(?: [a-z-][^ ,;:]*)+ [^ ]*{VALUE}")
PROSE = re.compile(r"(?:kubectl|helm|lbctl) (?:cannot|can|does|has|is)\b")


def text_of(node: ast.AST) -> str:
    """Return the text of an f-string, a sum of strings or a call of format(), with VALUE for what is not literal."""
    match node:
        case ast.Constant(value=str(text)):
            return text
        case ast.JoinedStr(values=parts):
            return "".join(map(text_of, parts))
        case ast.BinOp(left=left, op=ast.Add(), right=right):
            return text_of(left) + text_of(right)
        case ast.BinOp(left=ast.Constant(value=str(text)), op=ast.Mod()):
            return text.replace("%s", VALUE)
        case ast.Call(func=ast.Attribute(value=ast.Constant(value=str(text)), attr="format")):
            return re.sub(r"\{[^}]*\}", VALUE, text)
    return VALUE


def is_safe_template(template: ast.expr) -> bool:
    """Return whether it is literal, and has no value between quotes, where the value's own would be void."""
    if not isinstance(template, ast.Constant):
        return False
    return not any("{}" in quoted for quoted in re.findall(r"""'[^']*'|"[^"]*\"""", template.value))


def unquoted(source: str) -> Iterator[int]:
    """Yield the numbers of the lines that put a value into a command without quoting it."""
    for node in ast.walk(ast.parse(source)):
        text = PROSE.sub("", text_of(node))
        is_builder = isinstance(node, ast.Call) and ast.unparse(node.func).rpartition(".")[2] in BUILDERS
        if IN_BACKTICKS.search(text) or BARE.search(text) or (is_builder and not is_safe_template(node.args[0])):
            yield node.lineno


def sources() -> dict[str, str]:
    """Return the text of each module of lbctl and `make deploy`."""
    paths = [*(ROOT / "lbctl").rglob("*.py"), *(ROOT / "tools/deploy").rglob("*.py")]
    return {str(path.relative_to(ROOT)): path.read_text() for path in paths}


@pytest.mark.parametrize(
    "source",
    [
        'f"Run `kubectl logs {pod}`."',
        "f\"Run `lbctl probe '{url}'`.\"",
        'f"Log in with `{engine} login`."',
        'f"kubectl scale deployment/{name} --replicas=2"',
        '"see kubectl explain " + field',
        '"`ssh {}`".format(host)',
        'pasteable(f"ip link show {name}")',
        "pasteable(\"lbctl probe '{}'\", url)",
    ],
)
def test_an_unquoted_value_is_found(source):
    assert list(unquoted(source))


def test_no_command_is_built_in_another_way():
    modules = sources()
    quoting = {name for name, source in modules.items() if re.search(r"(?m)^\s*(import|from) shlex", source)}
    assert quoting == MAY_IMPORT_SHLEX
    del modules["lbctl/output/shell.py"]
    lines = [f"{name}:{line}" for name, source in modules.items() for line in unquoted(source)]
    assert lines == [], "build these commands with pasteable() from lbctl/output/shell.py"
