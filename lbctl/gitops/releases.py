"""Finds the Helm releases of MetalLB or metallb-py among documents, and collects their values.

There is one function for each place where releases are declared. Values that cannot be found are listed, never assumed empty.
"""

from __future__ import annotations

import base64
import contextlib
import gzip
import json
import re
import zlib
from collections.abc import Container, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from lbctl.documents import Document
from lbctl.documents.placeholders import describe
from lbctl.documents.trees import assign, at, merge, objects_at, reference, walk
from lbctl.gitops.files import in_repository, load, real
from lbctl.gitops.folders import KUSTOMIZATIONS
from lbctl.gitops.repository import NAMES_CHART, sources

OUR_CHART: Final = "metallb-py"
CHARTS: Final = ("metallb", OUR_CHART)
_TYPICAL_VALUES: Final = frozenset({
    "speaker", "controller", "frrk8s", "frr-k8s", "prometheus", "crds", "configInline", "existingConfigMap", "fullnameOverride",
    "nameOverride", "loadBalancerClass", "imagePullSecrets", "networkpolicies", "psp", "rbac", "tls", "naming", "fastFailover",
    "recommended", "trafficSteering", "extraObjects",
})  # fmt: skip
_DISTINCTIVE_VALUES: Final = frozenset({"speaker", "configInline", "frrk8s"})
"""The top-level keys of MetalLB's values that other charts do not have."""
_SET_STEP: Final = re.compile(r"\[(\d{1,4})\]|((?:\\.|[^.\[\\])+)")
"""A list index or a key in the name of a `helm --set`."""
_SET_DEPTH_MAX: Final = 30


class Tool(StrEnum):
    """What deploys a release."""

    HELM = "Helm"
    FLUX = "Flux"
    ARGO_CD = "Argo CD"
    KUSTOMIZE = "Kustomize"
    TEMPLATE = "a tool that runs helm template"
    HELMFILE = "Helmfile"
    K3S = "the k3s Helm controller"
    UNKNOWN = "an unknown tool"
    """Only values were found, such as a patch without its HelmRelease, or only the chart's name."""


@dataclass(slots=True)
class Release:
    """A release and the values that its user has set. What is unknown is empty."""

    source: Document
    tool: Tool
    name: str = ""
    namespace: str = ""
    chart: str = ""
    """The name of the chart, possibly after its repository."""
    version: str = ""
    subchart: str = ""
    """The key of MetalLB's values, if it is a dependency of the user's own chart."""
    values: Mapping[str, Any] = field(default_factory=dict)
    files: set[Path] = field(default_factory=set)
    objects: set[tuple[str, str]] = field(default_factory=set)
    """The kind and name of other objects that hold its values."""
    unread: list[str] = field(default_factory=list)  # The sources of values that could not be read.
    revision: int = 0
    """Its number, if it was read from Helm's Secret."""
    is_server_side: bool = False
    """Whether Helm 4 has applied that revision on the server."""

    @property
    def migrated(self) -> bool:
        """Whether it already uses the metallb-py chart."""
        return self.chart.endswith(OUR_CHART)

    @property
    def shares_values(self) -> bool:
        """Whether the templates of a parent chart may read its values too."""
        return bool(self.subchart) or self.tool is Tool.UNKNOWN

    def add(self, values: Any, origin: str = "") -> None:
        """Merge in a mapping, YAML text or file. If `values` is unreadable or None, list its `origin` in `unread` instead."""
        if isinstance(values, Path):
            self.files.add(real(values))
            origin = origin or str(values)
        parsed = load(values) if isinstance(values, Path | str | bytes) else [values]
        if parsed is None or not all(_is_plain_mapping(layer) for layer in parsed):
            self.unread.append(origin or "the inline values")
            return
        for layer in parsed:
            own = at(layer, self.subchart, dict[str, Any]()) if self.subchart else layer
            self.values = merge(self.values, own)

    def set(self, key: str, value: Any) -> None:
        """Set one value, as `helm --set` does."""
        keys: list[str | int] = []
        for index, name in _SET_STEP.findall(key)[:_SET_DEPTH_MAX]:
            keys.append(int(index) if index else name.replace("\\", ""))
        if self.subchart:
            if keys[:1] != [self.subchart]:
                return  # It is a value of the parent chart.
            keys = keys[1:]
        if keys and isinstance(keys[0], str):
            self.values = assign(self.values, keys, _typed(value))


def _is_plain_mapping(values: Any) -> bool:
    """Return whether parsed YAML is a mapping that SOPS has not encrypted."""
    return isinstance(values, Mapping) and "sops" not in values


def _typed(value: Any) -> Any:
    """Return the list, number, boolean or null that the text of a `helm --set` stands for."""
    if not isinstance(value, str):
        return value
    if re.fullmatch(r"\{[^{}]+\}", value):
        return [_typed(element.strip()) for element in value[1:-1].split(",")]
    if value.isdecimal() or value in {"true", "false", "null"}:
        parsed = load(value)
        return parsed[0] if parsed else None
    return value


def find(documents: Sequence[Document]) -> list[Release]:
    """Return all releases. A chart or values file counts as one only if no declared release uses it."""
    releases: list[Release] = []
    for document in documents:
        releases += (release for release in _declared(document, documents) if _is_metallb(release.chart))
    for finder in (_wrapper_chart, _values_file):
        used = {file for release in releases for file in release.files}
        for document in documents:
            releases += (release for release in finder(document) if real(document.file) not in used)
    return [*releases, *_leftovers(documents, releases)]


def namespaces(releases: Sequence[Release]) -> list[str]:
    """Return the namespaces that the releases are known to run in."""
    named = {release.namespace for release in releases if release.namespace}
    return sorted(namespace for namespace in named if not describe(namespace))


def _is_metallb(chart: str) -> bool:
    return chart.rstrip("/").rpartition("/")[2] in CHARTS


def _declared(document: Document, documents: Sequence[Document]) -> Iterator[Release]:
    value = document.value
    group, _, _ = at(value, "apiVersion", "").rpartition("/")
    match group, reference(value).kind:
        case "helm.toolkit.fluxcd.io", "HelmRelease":
            yield from _flux(document, documents)
        case "argoproj.io", "Application":
            yield from _argo_cd(document, value)
        case "argoproj.io", "ApplicationSet":
            yield from _argo_cd(document, at(value, "spec.template", dict[str, Any]()))
        case "helm.cattle.io", "HelmChart":
            yield _k3s(document, documents)
        case "", "Secret" if value.get("type") == "helm.sh/release.v1":
            yield from stored_in(document)
        case _:
            yield from _kustomize(document)
            yield from _helmfile(document)


def _flux(document: Document, documents: Sequence[Document]) -> Iterator[Release]:
    ref = reference(document.value)
    spec = at(document.value, "spec", dict[str, Any]())
    target = at(spec, "targetNamespace", "")
    default_name = f"{target}-{ref.name}" if target else ref.name
    name = at(spec, "releaseName", default_name)
    chart = _flux_chart(document, spec, documents)
    in_source = f"{at(chart, 'sourceRef.name', '')}/{at(chart, 'chart', '')}"
    location = at(chart, "url", in_source)
    version = at(chart, "version", at(chart, "ref.tag", ""))
    release = Release(document, Tool.FLUX, name, target or ref.namespace, location, version)
    if at(chart, "sourceRef.kind", "") == "GitRepository":
        _use_local_chart(release, in_repository(document.file, at(chart, "chart", "")))
    if not _is_metallb(release.chart):
        return
    for file in map(str, at(chart, "valuesFiles", list[Any]())):
        release.add(in_repository(document.file, file), file)
    for entry in objects_at(spec, "valuesFrom"):
        release.objects.add((at(entry, "kind", ""), at(entry, "name", "")))
        content = _values_from(entry, _nearest(document, documents))
        target_path = at(entry, "targetPath", "")
        if isinstance(content, str) and target_path:
            release.set(target_path, content)
        else:
            release.add(content, f"{entry.get('kind')} {entry.get('name')}")
    release.add(spec.get("values") or {})
    yield release


def _flux_chart(document: Document, spec: Mapping[str, Any], documents: Sequence[Document]) -> Mapping[str, Any]:
    """Return the spec of a HelmRelease's chart: its own, or that of the object that its chartRef names."""
    if "chartRef" not in spec:
        return at(spec, "chart.spec", dict[str, Any]())
    referred = [candidate for candidate in documents if _refers(spec["chartRef"], candidate)]
    source = _nearest(document, referred)[0].value if referred else None
    only_the_name = {"chart": at(spec, "chartRef.name", "")}
    return at(source, "spec", only_the_name)


def _nearest(to: Document, documents: Sequence[Document]) -> list[Document]:
    """Sort documents by their distance in the repository: several clusters may each have an object of the same name."""
    folders = set(Path(to.file).parents)

    def distance(document: Document) -> tuple[bool, int]:
        common_folders = folders & set(Path(document.file).parents)
        return document.unit != to.unit, -len(common_folders)

    return sorted(documents, key=distance)


def _refers(entry: Any, document: Document) -> bool:
    return at(entry, "kind", "") == at(document.value, "kind", "") and at(entry, "name", "") == reference(document.value).name


def _values_from(entry: Mapping[str, Any], documents: Sequence[Document]) -> Path | str | None:
    """Return the text that a `valuesFrom` entry names in a ConfigMap or Secret, or the file that it is generated from."""
    key = at(entry, "valuesKey", "values.yaml")
    is_secret = entry.get("kind") == "Secret"
    plain_field = "stringData" if is_secret else "data"
    generator_field = "secretGenerator" if is_secret else "configMapGenerator"
    for document in documents:
        if _refers(entry, document):
            plain = at(document.value, plain_field, dict[str, Any]())
            with contextlib.suppress(KeyError, TypeError, ValueError):
                if key in plain:
                    return str(plain[key])
                return base64.b64decode(document.value["data"][key], validate=True).decode()
        for generator in objects_at(document.value, generator_field):
            if generator.get("name") != entry.get("name"):
                continue
            for file in at(generator, "files", list[Any]()):
                name, _, path = str(file).rpartition("=")  # KEY=FILE, or only FILE.
                generated_key = name or Path(path).name
                if generated_key == key:
                    return Path(document.file).parent / path
    return None


def _argo_cd(document: Document, application: Any) -> Iterator[Release]:
    for source in sources(application):
        helm = at(source, "helm", dict[str, Any]())
        path = at(source, "path", "")
        url = at(source, "repoURL", "")
        name = at(helm, "releaseName", reference(application).name)
        release = Release(document, Tool.ARGO_CD, name, at(application, "spec.destination.namespace", ""))
        if "chart" in source or url.startswith("oci:") or "/metallb/metallb" in url:
            release.chart = f"{url}/{at(source, 'chart', path)}".rstrip("./")
            release.version = at(source, "targetRevision", "")
        _use_local_chart(release, in_repository(document.file, path))
        for file in map(str, at(helm, "valueFiles", list[Any]())):
            from_root = file.startswith(("$", "/"))  # $NAME/ stands for the root of another source.
            relative = file.partition("/")[2] if from_root else f"{path}/{file}"
            located = in_repository(document.file, relative)
            may_be_missing = helm.get("ignoreMissingValueFiles") or file == "values.yaml"
            if located or not may_be_missing:
                release.add(located, file)
        release.add(helm.get("valuesObject") or helm.get("values") or {})
        for parameter in objects_at(helm, "parameters"):
            release.set(at(parameter, "name", ""), parameter.get("value"))
        release.unread += (str(parameter.get("path")) for parameter in objects_at(helm, "fileParameters"))
        yield release


def _k3s(document: Document, documents: Sequence[Document]) -> Release:
    spec = at(document.value, "spec", dict[str, Any]())
    ref = reference(document.value)
    chart = f"{at(spec, 'repo', '')}/{at(spec, 'chart', '')}"
    release = Release(document, Tool.K3S, ref.name, at(spec, "targetNamespace", ref.namespace), chart, at(spec, "version", ""))
    overrides = [candidate for candidate in documents if _refers({"kind": "HelmChartConfig", "name": ref.name}, candidate)]
    nearest_override = _nearest(document, overrides)[:1]
    for layer in (document, *nearest_override):
        release.add(at(layer.value, "spec.valuesContent", ""))
        release.unread += (f"Secret {secret.get('name')}" for secret in objects_at(layer.value, "spec.valuesSecrets"))
    release.objects.add(("HelmChartConfig", ref.name))
    for key, value in at(spec, "set", dict[str, Any]()).items():
        release.set(str(key), value)
    return release


def _kustomize(document: Document) -> Iterator[Release]:
    if Path(document.file).name not in KUSTOMIZATIONS:
        return
    for entry in objects_at(document.value, "helmCharts"):
        namespace = at(document.value, "namespace", at(entry, "namespace", ""))
        chart = f"{at(entry, 'repo', '')}/{at(entry, 'name', '')}"
        release = Release(document, Tool.KUSTOMIZE, at(entry, "releaseName", ""), namespace, chart, at(entry, "version", ""))
        layers = [entry.get("valuesFile"), entry.get("valuesInline"), *at(entry, "additionalValuesFiles", list[Any]())]
        yield _with_layers(release, layers)


def _helmfile(document: Document) -> Iterator[Release]:
    for entry in objects_at(document.value, "releases"):
        release = Release(
            document,
            Tool.HELMFILE,
            name=at(entry, "name", ""),
            namespace=at(entry, "namespace", ""),
            chart=at(entry, "chart", ""),
            version=at(entry, "version", ""),
        )
        release = _with_layers(release, at(entry, "values", list[Any]()))
        for parameter in (*objects_at(entry, "set"), *objects_at(entry, "setString")):
            release.set(at(parameter, "name", ""), parameter.get("value", parameter.get("values")))
        release.unread += map(str, at(entry, "secrets", list[Any]()))
        yield release


def _with_layers(release: Release, layers: Sequence[Any]) -> Release:
    """Add values that are given inline or as the name of a file."""
    folder = Path(release.source.file).parent
    for layer in filter(None, layers):
        release.add(folder / layer if isinstance(layer, str) else layer)
    return release


def stored_in(secret: Document, statuses: Container[str] = ("deployed",)) -> Iterator[Release]:
    """Yield the revision of a release that Helm has stored in a Secret, if it has one of these statuses."""
    try:
        helm_encoded = base64.b64decode(at(secret.value, "data.release", ""))  # Kubernetes encodes it a second time.
        compressed = base64.b64decode(helm_encoded)
        stored = json.loads(gzip.decompress(compressed))
    except ValueError, OSError, EOFError, zlib.error:
        return
    release = Release(Document(secret.file, None), Tool.HELM, at(stored, "name", ""), at(stored, "namespace", ""))
    _use_chart(release, at(stored, "chart.metadata", dict[str, Any]()), at(stored, "chart.values", dict[str, Any]()))
    release.add(at(stored, "config", dict[str, Any]()))
    release.revision = at(stored, "version", 0)
    release.is_server_side = at(stored, "apply_method", "") == "ssa"
    if at(stored, "info.status", "") in statuses:
        yield release


def _use_chart(release: Release, metadata: Any, defaults: Any) -> None:
    """Take the chart from a Chart.yaml. If MetalLB is a dependency, the parent chart's defaults are the user's values."""
    dependency = next((entry for entry in objects_at(metadata, "dependencies") if entry.get("name") in CHARTS), None)
    chart = dependency or metadata
    repository = at(chart, "repository", at(chart, "home", ""))
    release.chart = f"{repository}/{at(chart, 'name', '')}"
    release.version = at(chart, "version", "")
    if dependency:
        release.subchart = at(dependency, "alias", dependency["name"])
        release.add(defaults)


def _use_local_chart(release: Release, folder: Path | None) -> None:
    if folder is None:
        return
    if metadata := load(folder / "Chart.yaml"):
        defaults = folder / "values.yaml"
        release.files |= {real(folder / "Chart.yaml"), real(defaults)}
        _use_chart(release, metadata[0], defaults if defaults.exists() else {})


def _wrapper_chart(document: Document) -> Iterator[Release]:
    if Path(document.file).name == "Chart.yaml":
        release = Release(document, Tool.HELM)
        _use_local_chart(release, Path(document.file).parent)
        if release.subchart:
            yield release


def _values_file(document: Document) -> Iterator[Release]:
    """Yield a release for a document that looks like the values of MetalLB's chart, by its keys and its path."""
    value = document.value
    path = Path(document.file)
    if not isinstance(value, Mapping) or value.keys() & {"apiVersion", "kind"}:
        return
    if not document.named and _is_in_our_chart(path):
        return  # The defaults of a vendored chart.
    subchart = next((name for name in CHARTS if at(value, name, dict[str, Any]()).keys() & _TYPICAL_VALUES), "")
    typical_keys = value.keys() & _TYPICAL_VALUES
    mostly_typical = len(typical_keys) * 2 >= len(value)
    path_names_metallb = "metallb" in "/".join(real(path).parts[-3:])
    likely = (document.named and mostly_typical) or "speaker" in value or path_names_metallb
    if subchart or (likely and typical_keys):
        release = Release(document, Tool.HELM, subchart=subchart)
        release.add(value, document.file)
        yield release


def _is_in_our_chart(path: Path) -> bool:
    charts = load(path.with_name("Chart.yaml")) or ()
    return any(at(chart, "name", "") == OUR_CHART for chart in charts)


def _leftovers(documents: Sequence[Document], releases: Sequence[Release]) -> Iterator[Release]:
    """Yield a release of an unknown tool for each other document in a file that names the chart or has MetalLB-like values."""
    declared = {(release.source.file, release.source.line) for release in releases}
    files = {file for release in releases for file in release.files}
    objects = {ref for release in releases for ref in release.objects}
    for document in documents:
        value = document.value
        ref = reference(value)
        used = (document.file, document.line) in declared or (ref.kind, ref.name) in objects or real(document.file) in files
        is_flux_source = at(value, "apiVersion", "").startswith("source.toolkit.fluxcd.io/")
        if used or not document.file or is_flux_source:
            continue
        text = str(_without_status(value))
        if "metallb" not in f"{document.file} {text}".lower():
            continue
        release = Release(document, Tool.UNKNOWN)
        telling_keys = _TYPICAL_VALUES if ref.name in CHARTS else _DISTINCTIVE_VALUES
        for values in _nested_values(value):
            own = next((values[name] for name in CHARTS if isinstance(values.get(name), Mapping)), values)
            if own.keys() & telling_keys:
                release.add(own)
        if release.values or NAMES_CHART.search(text):
            yield release


def _without_status(document: Any) -> Any:
    if not isinstance(document, Mapping):
        return document
    return {key: value for key, value in document.items() if key != "status"}


def _nested_values(document: Any) -> Iterator[Mapping[str, Any]]:
    """Yield what is under keys such as `values`, `release_values` or `values.yaml`, as a mapping or as YAML text."""
    for _, parent in walk(document):
        if not isinstance(parent, Mapping):
            continue
        for key, inner in parent.items():
            if "values" not in str(key).lower():
                continue
            parsed = load(inner) if isinstance(inner, str) else [inner]
            for values in parsed or ():
                if isinstance(values, Mapping):
                    yield values
