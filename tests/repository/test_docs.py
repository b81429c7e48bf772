"""Checks the documentation: links resolve, and YAML examples are valid."""

import re
import subprocess
from pathlib import Path

import pytest
import yaml

from lbctl.__main__ import main as lbctl
from tests.support.programs import ROOT

LINK = re.compile(r"\[[^\]]+\]\(([^)#]*)(?:#([^)]*))?\)")
"""The file and the heading that a link names."""
PAGES = sorted(
    path for path in (*ROOT.glob("*.md"), *(ROOT / "docs").rglob("*.md"), *(ROOT / "manifests").rglob("*.md")) if path.is_file()
)


def anchors(page: Path) -> set[str]:
    """The names that Git hosts give to the headings of a page."""
    text = re.sub(r"^```.*?^```", "", page.read_text(), flags=re.DOTALL | re.MULTILINE)
    plain = (
        re.sub(r"\[([^\]]*)\]\([^)]*\)", r"\1", heading).lower() for heading in re.findall(r"^#+ (.*)", text, re.MULTILINE)
    )
    return {re.sub(r"[^\w\- ]", "", heading).replace(" ", "-") for heading in plain}


def leads_somewhere(file: Path, anchor: str) -> bool:
    return file.exists() and (not anchor or anchor in anchors(file))


@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_links_lead_to_files_of_the_repository_and_to_their_headings(page: Path) -> None:
    broken = []
    for target, anchor in LINK.findall(page.read_text()):
        file = page.parent / target if target else page
        if not target.startswith("http") and not leads_somewhere(file, anchor):
            broken.append(f"{target}#{anchor}")
    assert broken == []


@pytest.mark.parametrize(
    "page", [page for page in PAGES if "```yaml" in page.read_text()], ids=lambda page: str(page.relative_to(ROOT))
)
def test_objects_in_pages_are_valid(page: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    blocks = re.findall(r"^( *)```yaml\n(.*?)^ *```", page.read_text(), re.DOTALL | re.MULTILINE)
    for number, (_, text) in enumerate(blocks):
        (tmp_path / f"{number}.yaml").write_text(text if "\nkind: " in text else "")
        assert list(yaml.safe_load_all(text)), text
    if files := [str(one) for one in tmp_path.iterdir() if one.read_text()]:
        assert lbctl(["check", *files]) == 0, capsys.readouterr().out


def test_pages_and_headings_that_programs_and_the_chart_name_exist() -> None:
    search = ["git", "grep", "-hoE", r"docs/[a-zA-Z0-9/_-]+\.md(#[a-z0-9-]+)?", "--", ".", ":!*.md"]
    links = subprocess.run(search, cwd=ROOT, capture_output=True, text=True, check=True).stdout.split()
    broken = []
    for link in sorted(set(links)):
        path, _, anchor = link.partition("#")
        if not leads_somewhere(ROOT / path, anchor):
            broken.append(link)
    assert broken == []


def test_the_examples_for_traefik_differ_only_in_the_flags_for_ingress_nginx() -> None:
    def without_comments(name: str) -> list[str]:
        lines = (ROOT / "docs/examples" / name).read_text().splitlines()
        return [line for line in lines if not line.startswith("#")]

    replacement = [line for line in without_comments("traefik.yaml") if "ingressnginx" not in line]
    assert without_comments("traefik-plain.yaml") == replacement
