"""An import-linter contract: the modules that [tool.metallb-py.pure] in pyproject.toml selects do no I/O.

It applies the "forbidden" contract to each module separately, so that it also finds a pure module that imports an I/O module
of its own package.
"""

from __future__ import annotations

import tomllib
from pathlib import Path

from grimp import ImportGraph
from importlinter.contracts.forbidden import ForbiddenContract
from importlinter.domain import fields
from importlinter.domain.contract import ContractCheck
from importlinter.domain.imports import ModuleExpression


def _with_parts(graph: ImportGraph, expressions: set[ModuleExpression]) -> set[str]:
    """Return the named modules, and all modules in those that are packages of ours."""
    names = {expression.expression for expression in expressions}
    modules = set(names)
    for name in names & graph.modules:
        is_external = graph.is_module_squashed(name)
        if not is_external:
            modules |= graph.find_descendants(name)
    return modules


def pure_files(root: Path) -> set[Path]:
    """Return the files of a project's pure modules."""
    settings = tomllib.loads((root / "pyproject.toml").read_text())["tool"]["metallb-py"]["pure"]
    files = {path for folder in settings["folders"] for path in (root / folder).rglob("*.py") if path.stem != "__main__"}
    for folder, names in settings["io"].items():
        for name in names:
            if not (listed := set((root / folder).glob(f"{name}.py"))):
                raise FileNotFoundError(f"{folder}/{name}.py does not exist: remove it from [tool.metallb-py.pure.io]")
            files -= listed
    return files


class Pure(ForbiddenContract):
    """The pure modules import none of `forbidden_modules`, directly or through others."""

    type_name = "pure"
    source_modules = fields.SetField(subfield=fields.ModuleExpressionField(), required=False)

    def check(self, graph: ImportGraph, verbose: bool) -> ContractCheck:  # noqa: FBT001 - the linter calls it so
        """Check every module separately."""
        names = (".".join(path.with_suffix("").parts).removesuffix(".__init__") for path in pure_files(Path()))
        self.source_modules = set(map(ModuleExpression, names))
        self.forbidden_modules = {ModuleExpression(name) for name in _with_parts(graph, self.forbidden_modules)}
        self.as_packages = False
        return super().check(graph, verbose)
