"""The user's values file: where it comes from, what it sets, and which cluster it is for."""

from __future__ import annotations

import copy
import hashlib
import json
import os
import re
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import yaml

from config import yaml_text
from lbctl.output.shell import pasteable
from tools.deploy import merge, shell
from tools.deploy.cluster import Document
from tools.deploy.installation import Release
from tools.deploy.shell import DeployError
from tools.release.product import CHART

DEFAULT_FILE: Final = Path("values.yaml")
EXAMPLE: Final = Path("values.example.yaml")
SET_BY_DEPLOY: Final = ("image.repository", "image.tag", "controller.imageNodes")
CLUSTER_LINE: Final = "# make deploy created this file for the cluster "
SIZE_MAX_MIB: Final = 1
"""The limit for a values file. Helm keeps the whole release, compressed, in a Secret of at most that size."""

Settings = dict[str, Any]
"""Values by their dotted names, such as speaker.logLevel."""


@dataclass(frozen=True, slots=True)
class Values:
    """A values file. `origin` says where its text comes from, if the file is yet to be written."""

    file: Path
    text: str
    origin: str = ""


def require_small(file: Path) -> None:
    """Raise DeployError for a file that is too large to hold values, and would take minutes to parse."""
    try:
        size = file.stat().st_size
    except OSError:
        return  # read() knows what to advise.
    if size > SIZE_MAX_MIB * 2**20:
        raise DeployError(
            f"{file} has {size:,} bytes, but a values file may have at most {SIZE_MAX_MIB} MiB",
            f"Check that it is the right file, which looks like {EXAMPLE}. VALUES=FILE names another.",
        )


def read(file: Path, release: Release, identity: str) -> Values:
    """Return the user's values. A missing values.yaml starts from the release's own, so that an upgrade keeps them."""
    if file == DEFAULT_FILE and not file.exists():
        first_line = f"{CLUSTER_LINE}{identity}\n"
        if not release.exists:
            return Values(file, first_line + EXAMPLE.read_text(encoding="utf-8"), origin=str(EXAMPLE))
        return Values(file, first_line + _as_file(release.values), origin=f"the release {release.name}")
    try:
        return Values(file, file.read_text(encoding="utf-8"))
    except (OSError, UnicodeError) as error:
        start = f"run {_export_command(release, file)}" if release.exists else f"copy {EXAMPLE} there"
        raise DeployError(f"cannot read {file}: {error}", f"Correct VALUES, or {start}.") from None


def _export_command(release: Release, file: Path | str) -> str:
    return pasteable("helm get values {} -n {} -o yaml > {}", release.name, release.namespace, file)


def require_same_cluster(
    values: Values, release: Release, identity: str, deployed_to: Collection[str] = (), *, may_install: bool = False
) -> None:
    """Raise DeployError if the file is that of another cluster, and would change this one.

    With `may_install`, a cluster without a release passes.
    """
    clusters = {*deployed_to, *re.findall(rf"(?m)^{CLUSTER_LINE}(\S+)", values.text)}
    if not clusters or identity in clusters:
        return
    names = changed(flattened(release.values), settings(values))
    is_harmless = not names if release.exists else may_install
    if is_harmless:
        shell.note(f"WARNING: so far, {values.file} was used for another cluster.")
        return
    effect = f"change {', '.join(names)}" if release.exists else "install metallb-py"
    start = f"run {_export_command(release, 'FILE')}" if release.exists else f"copy {EXAMPLE}"
    raise DeployError(
        f"{values.file} belongs to another cluster, and would {effect} in this one",
        f"Check the context. To give this cluster its own file, {start}, and add VALUES=FILE. "
        f"To use this file here too, name both once: {shell.make_variable('VALUES', values.file)} CONTEXT=NAME.",
    )


def require_content(values: Values, release: Release) -> None:
    """Raise DeployError for a blank file, such as a failed `helm get values > FILE` leaves."""
    if not values.text.strip():
        raise DeployError(
            f"{values.file} is empty, and would remove all values that it has deployed",
            f"Restore it with {_export_command(release, values.file)}. To remove them on purpose, write {{}} into it.",
        )


def require_no_pull(release_settings: Settings, file: Path) -> None:
    """Raise DeployError if nodes would pull the image, although they have it and no registry does."""
    if release_settings.get("image.pullPolicy") == "Always":
        raise DeployError(
            "the value image.pullPolicy is Always, but without a registry no node could pull the image",
            f"Set it to null in {file}, or use REGISTRY=….",
        )


def write(file: Path, text: str) -> None:
    """Write a values file that only its owner can read. The release's values come from a Secret."""
    file.touch(mode=0o600)
    file.write_text(text, encoding="utf-8")


def write_json(stem: str, document: Document) -> Path:
    """Write the input of a command. The file is named by its content, so that runs for two clusters do not mix."""
    text = json.dumps(document, ensure_ascii=False, indent=2)
    file = shell.WORK / f"{stem}-{hashlib.sha256(text.encode()).hexdigest()[:12]}.json"
    draft = file.with_suffix(f".{os.getpid()}")
    write(draft, text)
    return draft.replace(file)


class _Dumper(yaml.SafeDumper):
    """Also quotes the strings that only Helm takes for a boolean or a number, such as y, 1e3 and 0o17."""


_Dumper.add_implicit_resolver("tag:yaml.org,2002:bool", re.compile(r"^[yYnN]$"), list("yYnN"))
_Dumper.add_implicit_resolver("tag:yaml.org,2002:float", re.compile(r"^[-+.\d][-+.\w]*$"), list("-+.0123456789"))


def _as_file(values: Document) -> str:
    kept = users_part(values)
    heading = "# Your Helm values. docs/reference/helm-values.md lists all.\n"
    return heading + yaml.dump(kept, Dumper=_Dumper) if kept else heading


def users_part(values: Document) -> Document:
    """Return values without those that each run sets."""
    rest = copy.deepcopy(values)
    for name in SET_BY_DEPLOY:
        section, key = name.split(".")
        if merge.get(rest, (section, key)) is not merge.UNSET:
            del rest[section][key]
            if not rest[section]:
                del rest[section]
    return rest


def chart_defaults() -> Document:
    """Return the chart's own values."""
    defaults: Document = yaml_text.load((CHART / "values.yaml").read_bytes())
    return defaults


def settings(values: Values) -> Settings:
    """Return what a file sets, by dotted names."""
    return flattened(parse(values))


def parse(values: Values) -> Document:
    """Return what a file sets.

    Raises:
        DeployError: it is not one YAML mapping, or it repeats a key, of which Helm would silently use only the last.
    """
    documents = []
    try:
        for node in yaml_text.compose_all(values.text):
            _reject_repeated_keys(node, "", values.file)
            _drop_empty_sections(node, chart_defaults())
            as_json = json.dumps(yaml_text.construct(node), allow_nan=False)  # This also expands aliases.
            if as_json != "null":
                documents.append(json.loads(as_json))
    except (yaml.YAMLError, ValueError, TypeError) as error:
        raise DeployError(f"{values.file} is not valid YAML: {error}", "Correct the file.") from None
    if len(documents) > 1:
        raise DeployError(f"{values.file} has several YAML documents", "Join them, without the `---` between.")
    document = documents[0] if documents else {}
    if not isinstance(document, dict):
        raise DeployError(f"{values.file} is not a mapping of Helm values", f"Write it like {EXAMPLE}.")
    for key in document:
        if "." in key:  # The manual abbreviates so, but Helm would take it for an unknown key.
            raise DeployError(f"{values.file} has the key {key}, which Helm would ignore", f"Nest it: `{nested(key)}`.")
    return document


def nested(name: str) -> str:
    """Return how a file writes a dotted name."""
    return name.replace(".", ": {") + ": …" + "}" * name.count(".")


def _drop_empty_sections(node: yaml.Node, defaults: Document) -> None:
    """Remove the sections that hold only comments. YAML reads them as null, which would remove all of their defaults."""
    if not isinstance(node, yaml.MappingNode):
        return
    for key, value in list(node.value):
        default = defaults.get(str(key.value))
        if not isinstance(default, dict):
            continue
        if value.tag.endswith(":null") and not value.value:
            node.value.remove((key, value))
        _drop_empty_sections(value, default)


def _reject_repeated_keys(node: yaml.Node, prefix: str, file: Path) -> None:
    if not isinstance(node, yaml.MappingNode):
        return
    first_lines: dict[str, int] = {}
    for key, value in node.value:
        name = f"{prefix}{key.value}"
        line = key.start_mark.line + 1
        if name in first_lines:
            raise DeployError(
                f"{file} has `{name}` in lines {first_lines[name]} and {line}, and Helm would ignore the first",
                f"Put both parts under one `{key.value}:`.",
            )
        first_lines[name] = line
        _reject_repeated_keys(value, f"{name}.", file)


def flattened(document: Document) -> Settings:
    """Return nested values by their dotted names, without those that each run sets."""
    return {name: value for name, value in _leaves(document, "") if name not in SET_BY_DEPLOY}


def _leaves(section: Document, prefix: str) -> Iterator[tuple[str, Any]]:
    for key, value in section.items():
        if isinstance(value, dict):
            yield from _leaves(value, f"{prefix}{key}.")
        else:
            yield f"{prefix}{key}", value


def changed(old: Settings, new: Settings) -> list[str]:
    """Return the names of the settings that the file adds to the release, or replaces there."""
    return [name for name, value in new.items() if old.get(name) != value]
