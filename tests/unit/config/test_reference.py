from __future__ import annotations

from config import reference
from config.kinds import KINDS


def test_each_kind_has_a_page_or_a_section_of_the_index() -> None:
    pages = reference.files()
    index = pages["resources.md"]
    for kind in KINDS.values():
        has_page = f"{kind.singular}.md" in pages
        assert (f"[{kind.name}]" in index) == has_page
        assert (f"## {kind.name}\n" in index) != has_page
    assert "| `status.peers` | list of strings |" in index
    assert reference.files() == pages


def test_page_lists_type_default_bounds_and_description() -> None:
    page = reference.page(KINDS["BGPPeer"])
    assert "| `spec.peerPort` | integer | `179` | 1 to 16384 | Peer TCP port. |" in page
    assert "| `spec.myASN` | integer | required |" in page
    assert "`external`, `internal`" in page
    assert page.index("## metallb.io/v1beta2") < page.index("## metallb.io/v1beta1")
    assert "Deprecated: v1beta1 is deprecated" in page


def test_list_item_fields_are_expanded_except_selectors() -> None:
    page = reference.page(KINDS["L2Advertisement"])
    assert "| `spec.preferredNodeSelectors[].weight` | integer | required |" in page
    assert "| `spec.nodeSelectors` | list of label selectors |" in page
    assert "matchLabels" not in page


def test_an_older_version_repeats_only_the_fields_that_differ() -> None:
    older = reference.page(KINDS["BGPPeer"]).partition("## metallb.io/v1beta1")[2]
    assert "| `spec.peerASN` | integer | required |" in older
    assert "`spec.myASN`" in older
    assert "| `spec.myASN` |" not in older
    assert "dynamicASN" not in older


def test_empty_columns_are_left_out() -> None:
    assert "| field | type | description |\n|---|---|---|\n" in reference.page(KINDS["Community"])
