"""The manual's exception for Falco fits the manifests."""

import re
from pathlib import Path

import yaml

ROOT = Path(__file__).parents[2]


def test_the_exception_names_just_the_containers_that_may_open_packet_sockets() -> None:
    page = (ROOT / "docs/how-to/least-privilege.md").read_text()
    (block,) = re.findall(r"^    - rule: .*?\n\n", page, re.DOTALL | re.MULTILINE)
    (rule,) = yaml.safe_load(block)
    (exception,) = rule["exceptions"]

    documents = yaml.safe_load_all((ROOT / "manifests/base/40-speaker.yaml").read_text())
    (daemon_set,) = [document for document in documents if document["kind"] == "DaemonSet"]
    allowed = []
    for container in daemon_set["spec"]["template"]["spec"]["containers"]:
        capabilities = container["securityContext"]["capabilities"].get("add", ())
        if "NET_RAW" in capabilities:
            allowed.append([daemon_set["metadata"]["namespace"], container["name"]])

    assert exception["values"] == allowed
