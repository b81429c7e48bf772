"""The index of the manual leads to every page."""

from __future__ import annotations

from pathlib import Path

from tests.house.markdown import LINK, ROOT

INDEX = ROOT / "docs" / "README.md"


def linked(page: Path) -> set[Path]:
    """The pages that a page links to."""
    targets = (target for target, _ in LINK.findall(page.read_text()) if target.endswith(".md") and "//" not in target)
    return {(page.parent / target).resolve() for target in targets}


def test_every_page_is_in_an_index() -> None:
    """`make docs` makes the menu of these links."""
    docs = INDEX.parent
    indexes = {INDEX, docs / "reference" / "resources.md", docs / "development" / "README.md"}
    assert set(docs.rglob("*.md")) - indexes - set().union(*map(linked, indexes)) == set()
