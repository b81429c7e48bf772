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
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from typing import Any, Final

from cli.documents import Document
from cli.documents.placeholders import describe
from cli.documents.trees import assign, at, merge, objects_at, reference, walk
from cli.gitops.files import in_repository, load, real
from cli.gitops.folders import KUSTOMIZATIONS
from cli.gitops.repository import NAMES_CHART, sources

OUR_CHART: Final = "metallb-py"
CHARTS: Final = ("metallb", OUR_CHART)
_TYPICAL_VALUES: Final = frozenset({
    "speaker", "controller", "frrk8s", "frr-k8s", "prometheus", "crds", "configInline", "existingConfigMap", "fullnameOverride",
    "nameOverride", "loadBalancerClass", "imagePullSecrets", "networkpolicies", "psp", "rbac", "tls", "naming", "fastFailover",
    "recommended", "trafficSteering",
})  # fmt: skip
_DISTINCTIVE_VALUES: Final = frozenset({"speaker", "configInline", "frrk8s"})
"""Those that other charts do not have."""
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
    unread: list[str] = field(default_factory=list)

    @property
    def migrated(self) -> bool:
        """Whether it already uses the metallb-py chart."""
        return self.chart.endswith(OUR_CHART)

    @property
    def shares_values(self) -> bool:
        """Whether the templates of a parent chart may read its values too."""
        return bool(self.subchart) or self.tool is Tool.UNKNOWN

    def add(self, values: Any, origin: str = "") -> None:
        """Merge in a mapping, YAML text or file. `origin` names it if it cannot be read; None stands for a missing one."""
        if isinstance(values, Path):
            self.files.add(real(values))
        parsed = load(values) if isinstance(values, Path | str | bytes) else [values]
        if parsed is None or any(not isinstance(one, Mapping) or "sops" in one for one in parsed):
            self.unread.append(origin or (str(values) if isinstance(values, Path) else "the inline values"))
            return
        for one in parsed:
            self.values = merge(self.values, at(one, self.subchart, dict[str, Any]()) if self.subchart else one)

    def set(self, key: str, value: Any) -> None:
        """Set one value, as `helm --set` does."""
        keys = [int(index) if index else name.replace("\\", "") for index, name in _SET_STEP.findall(key)][:_SET_DEPTH_MAX]
        if self.subchart:
            keys = keys[1:] if keys[:1] == [self.subchart] else []
        if keys and isinstance(keys[0], str):
            self.values = assign(self.values, keys, _typed(value))


def _typed(value: Any) -> Any:
    """Return the list, number, boolean or null that the text of a `helm --set` stands for."""
    if not isinstance(value, str):
        return value
    if re.fullmatch(r"\{[^{}]+\}", value):
        return [_typed(one.strip()) for one in value[1:-1].split(",")]
    return next(iter(load(value) or ()), None) if value.isdecimal() or value in {"true", "false", "null"} else value


def find(documents: Sequence[Document]) -> list[Release]:
    """Return all releases. A chart or values file counts as one only if no declared release uses it."""
    releases = [one for document in documents for one in _declared(document, documents) if _is_metallb(one.chart)]
    for finder in (_wrapper_chart, _values_file):
        used = {file for one in releases for file in one.files}
        releases += (one for document in documents for one in finder(document) if real(document.file) not in used)
    return [*releases, *_leftovers(documents, releases)]


def namespaces(releases: Sequence[Release]) -> list[str]:
    """Return the namespaces that the releases are known to run in."""
    return sorted({one.namespace for one in releases if one.namespace and not describe(one.namespace)})


def _is_metallb(chart: str) -> bool:
    return chart.rstrip("/").rpartition("/")[2] in CHARTS


def _declared(document: Document, documents: Sequence[Document]) -> Iterator[Release]:
    value = document.value
    match at(value, "apiVersion", "").rpartition("/")[0], reference(value).kind:
        case "helm.toolkit.fluxcd.io", "HelmRelease":
            yield from _flux(document, documents)
        case "argoproj.io", "Application":
            yield from _argo_cd(document, value)
        case "argoproj.io", "ApplicationSet":
            yield from _argo_cd(document, at(value, "spec.template", dict[str, Any]()))
        case "helm.cattle.io", "HelmChart":
            yield _k3s(document, documents)
        case "", "Secret" if value.get("type") == "helm.sh/release.v1":
            yield from _stored(document)
        case _:
            yield from _kustomize(document)
            yield from _helmfile(document)


def _flux(document: Document, documents: Sequence[Document]) -> Iterator[Release]:
    ref, spec = reference(document.value), at(document.value, "spec", dict[str, Any]())
    target = at(spec, "targetNamespace", "")
    name = at(spec, "releaseName", f"{target}-{ref.name}" if target else ref.name)
    chart = at(spec, "chart.spec", dict[str, Any]())
    if "chartRef" in spec:
        source = next(
            (one.value for one in _nearest(document, [one for one in documents if _refers(spec["chartRef"], one)])), None
        )
        chart = at(source, "spec", {"chart": at(spec, "chartRef.name", "")})
    location = at(chart, "url", f"{at(chart, 'sourceRef.name', '')}/{at(chart, 'chart', '')}")
    release = Release(
        document, Tool.FLUX, name, target or ref.namespace, location, at(chart, "version", at(chart, "ref.tag", ""))
    )
    if at(chart, "sourceRef.kind", "") == "GitRepository":
        _use_local_chart(release, in_repository(document.file, at(chart, "chart", "")))
    if not _is_metallb(release.chart):
        return
    for file in map(str, at(chart, "valuesFiles", list[Any]())):
        release.add(in_repository(document.file, file), file)
    for entry in objects_at(spec, "valuesFrom"):
        release.objects.add((at(entry, "kind", ""), at(entry, "name", "")))
        content = _values_from(entry, _nearest(document, documents))
        if isinstance(content, str) and (path := at(entry, "targetPath", "")):
            release.set(path, content)
        else:
            release.add(content, f"{entry.get('kind')} {entry.get('name')}")
    release.add(spec.get("values") or {})
    yield release


def _nearest(to: Document, documents: Sequence[Document]) -> list[Document]:
    """Sort documents by their distance in the repository: several clusters may each have an object of the same name."""
    folders = set(Path(to.file).parents)
    return sorted(documents, key=lambda one: (one.unit != to.unit, -len(folders & set(Path(one.file).parents))))


def _refers(entry: Any, document: Document) -> bool:
    return at(entry, "kind", "") == at(document.value, "kind", "") and at(entry, "name", "") == reference(document.value).name


def _values_from(entry: Mapping[str, Any], documents: Sequence[Document]) -> Path | str | None:
    """Return the key of a ConfigMap or Secret that an entry of `valuesFrom` names, or the file that it is generated from."""
    key, secret = at(entry, "valuesKey", "values.yaml"), entry.get("kind") == "Secret"
    for document in documents:
        if _refers(entry, document):
            found = document.value
            plain = at(found, "stringData" if secret else "data", dict[str, Any]())
            with contextlib.suppress(KeyError, TypeError, ValueError):
                return str(plain[key]) if key in plain else base64.b64decode(found["data"][key], validate=True).decode()
        for generator in objects_at(document.value, "secretGenerator" if secret else "configMapGenerator"):
            for file in at(generator, "files", list[Any]()) if generator.get("name") == entry.get("name") else ():
                name, _, path = str(file).rpartition("=")
                if key == (name or Path(path).name):
                    return Path(document.file).parent / path
    return None


def _argo_cd(document: Document, application: Any) -> Iterator[Release]:
    for source in sources(application):
        helm, path, url = at(source, "helm", dict[str, Any]()), at(source, "path", ""), at(source, "repoURL", "")
        name = at(helm, "releaseName", reference(application).name)
        release = Release(document, Tool.ARGO_CD, name, at(application, "spec.destination.namespace", ""))
        if "chart" in source or url.startswith("oci:") or "/metallb/metallb" in url:
            release.chart = f"{url}/{at(source, 'chart', path)}".rstrip("./")
            release.version = at(source, "targetRevision", "")
        _use_local_chart(release, in_repository(document.file, path))
        for file in map(str, at(helm, "valueFiles", list[Any]())):
            found = in_repository(document.file, file.partition("/")[2] if file.startswith(("$", "/")) else f"{path}/{file}")
            if found or not (helm.get("ignoreMissingValueFiles") or file == "values.yaml"):
                release.add(found, file)
        release.add(helm.get("valuesObject") or helm.get("values") or {})
        for parameter in objects_at(helm, "parameters"):
            release.set(at(parameter, "name", ""), parameter.get("value"))
        release.unread += (str(one.get("path")) for one in objects_at(helm, "fileParameters"))
        yield release


def _k3s(document: Document, documents: Sequence[Document]) -> Release:
    spec, ref = at(document.value, "spec", dict[str, Any]()), reference(document.value)
    chart = f"{at(spec, 'repo', '')}/{at(spec, 'chart', '')}"
    release = Release(document, Tool.K3S, ref.name, at(spec, "targetNamespace", ref.namespace), chart, at(spec, "version", ""))
    overrides = [one for one in documents if _refers({"kind": "HelmChartConfig", "name": ref.name}, one)]
    for one in (document, *_nearest(document, overrides)[:1]):
        release.add(at(one.value, "spec.valuesContent", ""))
        release.unread += (f"Secret {secret.get('name')}" for secret in objects_at(one.value, "spec.valuesSecrets"))
    release.objects.add(("HelmChartConfig", ref.name))
    for key, value in at(spec, "set", dict[str, Any]()).items():
        release.set(str(key), value)
    return release


def _kustomize(document: Document) -> Iterator[Release]:
    for entry in objects_at(document.value, "helmCharts") if Path(document.file).name in KUSTOMIZATIONS else ():
        namespace = at(document.value, "namespace", at(entry, "namespace", ""))
        chart = f"{at(entry, 'repo', '')}/{at(entry, 'name', '')}"
        release = Release(document, Tool.KUSTOMIZE, at(entry, "releaseName", ""), namespace, chart, at(entry, "version", ""))
        layers = [entry.get("valuesFile"), entry.get("valuesInline"), *at(entry, "additionalValuesFiles", list[Any]())]
        yield _with_layers(release, layers)


def _helmfile(document: Document) -> Iterator[Release]:
    for entry in objects_at(document.value, "releases"):
        name, namespace, chart, version = (at(entry, key, "") for key in ("name", "namespace", "chart", "version"))
        release = _with_layers(
            Release(document, Tool.HELMFILE, name, namespace, chart, version), at(entry, "values", list[Any]())
        )
        for parameter in (*objects_at(entry, "set"), *objects_at(entry, "setString")):
            release.set(at(parameter, "name", ""), parameter.get("value", parameter.get("values")))
        release.unread += map(str, at(entry, "secrets", list[Any]()))
        yield release


def _with_layers(release: Release, layers: Sequence[Any]) -> Release:
    """Add values that are given inline or as the name of a file."""
    for layer in filter(None, layers):
        release.add(Path(release.source.file).parent / layer if isinstance(layer, str) else layer)
    return release


def _stored(secret: Document) -> Iterator[Release]:
    """Yield the release that Helm has stored in a Secret."""
    try:
        stored = json.loads(gzip.decompress(base64.b64decode(base64.b64decode(at(secret.value, "data.release", "")))))
    except (ValueError, OSError, EOFError, zlib.error):
        return
    release = Release(Document(secret.file, None), Tool.HELM, at(stored, "name", ""), at(stored, "namespace", ""))
    _use_chart(release, at(stored, "chart.metadata", dict[str, Any]()), at(stored, "chart.values", dict[str, Any]()))
    release.add(at(stored, "config", dict[str, Any]()))
    if at(stored, "info.status", "") == "deployed":
        yield release


def _use_chart(release: Release, metadata: Any, defaults: Any) -> None:
    """Take the chart from a Chart.yaml. If MetalLB is a dependency, the parent chart's defaults are the user's values."""
    dependency = next((one for one in objects_at(metadata, "dependencies") if one.get("name") in CHARTS), None)
    chart = dependency or metadata
    release.chart = f"{at(chart, 'repository', at(chart, 'home', ''))}/{at(chart, 'name', '')}"
    release.version = at(chart, "version", "")
    if dependency:
        release.subchart = at(dependency, "alias", dependency["name"])
        release.add(defaults)


def _use_local_chart(release: Release, folder: Path | None) -> None:
    if folder and (metadata := load(folder / "Chart.yaml")):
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
    value, path = document.value, Path(document.file)
    if not isinstance(value, Mapping) or value.keys() & {"apiVersion", "kind"}:
        return
    if not document.named and any(at(one, "name", "") == OUR_CHART for one in load(path.with_name("Chart.yaml")) or ()):
        return  # The defaults of a vendored chart.
    subchart = next((name for name in CHARTS if at(value, name, dict[str, Any]()).keys() & _TYPICAL_VALUES), "")
    mostly_typical = len(value.keys() & _TYPICAL_VALUES) * 2 >= len(value)
    likely = (document.named and mostly_typical) or "speaker" in value or "metallb" in "/".join(real(path).parts[-3:])
    if subchart or (likely and value.keys() & _TYPICAL_VALUES):
        release = Release(document, Tool.HELM, subchart=subchart)
        release.add(value, document.file)
        yield release


def _leftovers(documents: Sequence[Document], releases: Sequence[Release]) -> Iterator[Release]:
    """Yield a release of an unknown tool for each other document in a file that names the chart or has values like MetalLB's."""
    declared = {(one.source.file, one.source.line) for one in releases}
    files, objects = {file for one in releases for file in one.files}, {ref for one in releases for ref in one.objects}
    for document in documents:
        value, ref = document.value, reference(document.value)
        used = (document.file, document.line) in declared or (ref.kind, ref.name) in objects or real(document.file) in files
        if used or not document.file or at(value, "apiVersion", "").startswith("source.toolkit.fluxcd.io/"):
            continue
        text = str({key: one for key, one in value.items() if key != "status"} if isinstance(value, Mapping) else value)
        if "metallb" not in f"{document.file} {text}".lower():
            continue
        release = Release(document, Tool.UNKNOWN)
        for values in _nested_values(value):
            own = next((values[name] for name in CHARTS if isinstance(values.get(name), Mapping)), values)
            if own.keys() & (_TYPICAL_VALUES if ref.name in CHARTS else _DISTINCTIVE_VALUES):
                release.add(own)
        if release.values or NAMES_CHART.search(text):
            yield release


def _nested_values(document: Any) -> Iterator[Mapping[str, Any]]:
    """Yield what is under keys such as `values`, `release_values` or `values.yaml`, as a mapping or as YAML text."""
    for _, parent in walk(document):
        for key, inner in parent.items() if isinstance(parent, Mapping) else ():
            if "values" in str(key).lower():
                parsed = load(inner) or () if isinstance(inner, str) else [inner]
                yield from (one for one in parsed if isinstance(one, Mapping))
