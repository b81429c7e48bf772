"""The image's SBOM, as a CycloneDX document."""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import quote, urlencode

from tools.release import interpreter
from tools.release.contents import Contents
from tools.release.debian import Package
from tools.release.files import Tree


def sbom(image: Contents) -> Mapping[str, Any]:
    """Return the document. Scanners look up advisories by distribution and source package, so it names both."""
    os_release = (image.layers["system"]["usr/lib/os-release"].content or b"").decode()
    fields = dict(re.findall(r'^(\w+)="?(.*?)"?$', os_release, re.MULTILINE))
    name = fields["ID"]
    version = fields.get("VERSION_ID") or fields["VERSION_CODENAME"]
    system = {"bom-ref": name, "type": "operating-system", "name": name, "version": version}
    debs = [_deb(package, name, version) for package in image.packages]
    return {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "components": [system, *debs, *map(_conda, image.python), *(_wheel(files) for files in image.wheels.values())],
        "dependencies": [{"ref": name, "dependsOn": [deb["bom-ref"] for deb in debs]}],
    }


def _deb(package: Package, distribution: str, release: str) -> Mapping[str, Any]:
    # The control file names the source package, and its version, only if they differ from the binary one's.
    source = package.name
    source_version = package.version
    source_field = re.search(r"^Source: (\S+)(?: \((.+)\))?", package.control, re.MULTILINE)
    if source_field:
        source = source_field[1]
        source_version = source_field[2] or package.version
    qualifiers = urlencode({"arch": package.architecture, "distro": f"{distribution}-{release}", "upstream": source})
    purl = f"pkg:deb/{distribution}/{package.name}@{quote(package.version, safe=':')}?{qualifiers}"
    properties = [
        {"name": "aquasecurity:trivy:SrcName", "value": source},
        {"name": "aquasecurity:trivy:SrcVersion", "value": source_version},
    ]
    return _library(package.name, package.version, purl) | {"properties": properties}


def _conda(package: interpreter.Package) -> Mapping[str, Any]:
    qualifiers = urlencode({"build": package.build, "channel": "conda-forge", "subdir": package.subdir})
    return _library(package.name, package.version, f"pkg:conda/{package.name}@{package.version}?{qualifiers}")


def _wheel(files: Tree) -> Mapping[str, Any]:
    metadata_file = next(file for path, file in files.items() if path.endswith(".dist-info/METADATA"))
    metadata = (metadata_file.content or b"").decode()
    headers, _, _ = metadata.partition("\n\n")
    fields = dict(re.findall(r"^(Name|Version|License-Expression): (.*?)\r?$", headers, re.MULTILINE))
    name = fields["Name"]
    version = fields["Version"]
    normalized_name = name.lower().replace("_", "-")
    component = _library(name, version, f"pkg:pypi/{normalized_name}@{version}")
    expression = fields.get("License-Expression")
    if expression:
        component["licenses"] = [{"expression": expression}]
    return component


def _library(name: str, version: str, purl: str) -> dict[str, Any]:
    return {"bom-ref": purl, "type": "library", "name": name, "version": version, "purl": purl}
