"""Suggests existing names for a misspelt one.

Used for fields, kinds, annotations and names of objects. Pure.
"""

from __future__ import annotations

import re
import unicodedata
from collections.abc import Iterable
from difflib import SequenceMatcher
from typing import Final

_WORD: Final = re.compile(r"[A-Z]+s?(?![a-z])|[A-Z]?[a-z]+|[0-9]+")
_MIN_LETTER_RATIO: Final = 0.75
"""Minimum share of matching letters for two names to be similar."""
_MIN_WORD_RATIO: Final = 0.5
"""Minimum share of common words for two names to be related."""
_LENGTH_MAX: Final = 80
"""Longer names get no suggestion: people do not misspell them, and comparing would take long."""


def nearest(written: str, known: Iterable[str]) -> tuple[str, ...]:
    """Return the known names most like the written one, best first; none if none is similar."""
    if len(written) > _LENGTH_MAX:
        return ()
    written = unicodedata.normalize("NFKC", written)  # Full-width letters count as plain ones.
    scores = {name: _similarity(written, name) for name in known}
    best_score = max(scores.values(), default=0.0)
    if best_score == 0:
        return ()
    best_names = tuple(name for name, score in scores.items() if score == best_score)
    return best_names[:2]


def did_you_mean(written: str, known: Iterable[str]) -> str:
    """Return a "did you mean" hint; empty if no known name is similar."""
    similar = nearest(written, (name for name in known if _may_mean(written, name)))
    return f"did you mean {' or '.join(similar)}?" if similar else ""


def _may_mean(written: str, known: str) -> bool:
    """Return whether two names can stand for one thing: initContainers is no extraContainers, and frrMetrics no frr."""
    extra = _without_words_of(known, written)
    missing = _without_words_of(written, known)
    if extra and missing:
        return SequenceMatcher(None, extra, missing, autojunk=False).ratio() >= _MIN_WORD_RATIO
    return len(extra) < len(_letters(known))


def _without_words_of(other: str, name: str) -> str:
    """Return the letters of those words of a name that the other lacks."""
    shared = _words(other)
    words = (word.lower() for word in _WORD.findall(name))
    return "".join(word for word in words if word.removesuffix("s") not in shared)


def _similarity(written: str, known: str) -> float:
    """Return the similarity from 0 to 3: equal except for case and hyphens, then similar letters, then similar words."""
    written_letters = _letters(written)
    known_letters = _letters(known)
    if written_letters == known_letters:
        return 3.0
    letter_ratio = SequenceMatcher(None, written_letters, known_letters, autojunk=False).ratio()
    if letter_ratio >= _MIN_LETTER_RATIO:
        return 1 + letter_ratio
    written_words = _words(written)
    known_words = _words(known)
    word_count = len(written_words) + len(known_words)
    word_ratio = 2 * len(written_words & known_words) / max(word_count, 1)
    return word_ratio if word_ratio >= _MIN_WORD_RATIO else 0.0


def _letters(name: str) -> str:
    return re.sub(r"[^a-z0-9]", "", name.lower())


def _words(name: str) -> frozenset[str]:
    return frozenset(word.lower().removesuffix("s") for word in _WORD.findall(name))
