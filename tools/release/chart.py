"""`python3 -m tools.release.chart` rewrites the Helm chart's generated files.

The chart holds copies of what it shares with manifests/, because Flux and Git for Windows drop symbolic links. For the same
reason, lbctl has a copy of the chart's schema.
"""

from __future__ import annotations

import json
import shutil
from collections.abc import Sequence
from typing import Any, Final

import yaml

from metallb_py.telemetry import tls
from tools.release.product import CHART, ROOT

SHARED: Final = ("crds/*.yaml", "*/prometheus/alerts.yaml", "*/prometheus/dashboard.json", "base/12-fast-failover.yaml")
LBCTL_SCHEMA: Final = ROOT / "lbctl" / "gitops" / "values.schema.json"
DESCRIPTION: Final = "# -- "
BOOLEAN_SECTIONS: Final = frozenset({"recommended", "fastFailover", "migration", "rbac", "crds"})
"""Sections whose switches are type-checked: the string "false" would turn them on."""


def generated() -> dict[str, str]:
    """Return the content of each generated file, by its path in the chart."""
    shared = [path for pattern in SHARED for path in (ROOT / "manifests").glob(pattern)]
    values = (CHART / "values.yaml").read_text(encoding="utf-8")
    schema = {"$comment": "Written by `make generate` from values.yaml."} | _schema(yaml.compose(values), values.splitlines())
    accepted = {
        "cipherSuites": [*tls.CIPHERS, *sorted(tls.FIXED_CIPHERS)],
        "curvePreferences": list(map(str, tls.CURVES)),
        "minVersion": list(filter(None, tls.VERSIONS)),
    }
    defaults = yaml.safe_dump(yaml.safe_load(values), sort_keys=False)
    files = {f"manifests/{path.name}": path.read_text(encoding="utf-8") for path in shared}
    files["defaults.yaml"] = "# Written by `make generate` from values.yaml; see templates/_values.tpl.\n" + defaults
    files["tls.yaml"] = "# Written by `make generate`: what the daemons accept in these values.\n" + yaml.safe_dump(accepted)
    files["values.schema.json"] = json.dumps(schema, indent=1) + "\n"
    return files


def _schema(section: yaml.Node | None, lines: Sequence[str], name: str = "") -> dict[str, Any]:
    """Describe a section of values.yaml from its comments. The schema is lax, to accept whatever MetalLB's charts do."""
    assert isinstance(section, yaml.MappingNode), f"values.yaml: {name} needs a '{DESCRIPTION}' comment"
    properties: dict[str, Any] = {}
    for key, value in section.value:
        comment = lines[key.start_mark.line - 1].strip()
        if not comment.startswith(DESCRIPTION):
            properties[key.value] = _schema(value, lines, key.value)
            continue
        description, _, choices = comment.removeprefix(DESCRIPTION).partition(" One of: ")
        properties[key.value] = {"description": description}
        if choices:
            properties[key.value]["enum"] = [*choices.split(", "), "", None]
        elif name in BOOLEAN_SECTIONS:
            properties[key.value]["type"] = ["boolean", "null"]
    return {"properties": properties}


def main() -> None:
    """Write the generated files."""
    for name, text in generated().items():
        (CHART / name).write_text(text, encoding="utf-8")
    shutil.copyfile(CHART / "values.schema.json", LBCTL_SCHEMA)


if __name__ == "__main__":
    main()
