"""A bounded run of the fuzzer in every test run: nothing but WireError, and the memory stays flat."""

import gc
import re
import subprocess
import sys
import tracemalloc
from pathlib import Path

import pytest

from memberlist.errors import WireError
from tests.fuzz.__main__ import main
from tests.fuzz.targets import Corpus, Readers
from tests.support.marks import LONG, long

COUNT = 25_000 if LONG else 8_000
TRACED = COUNT // 8
"""The last inputs. Their allocations are traced, because the resident size also changes when the kernel reclaims pages."""


def test_mutated_inputs_do_not_crash_or_leak() -> None:
    corpus, readers = Corpus(seed=1), Readers()

    def feed_one() -> int:
        data = corpus.next()
        try:
            return readers.feed(data)
        except Exception as escaped:
            raise AssertionError(f"escaped: run python -m tests.fuzz --input {data.hex()}") from escaped

    read = sum(feed_one() for _ in range(COUNT - TRACED))
    tracemalloc.start()
    try:
        read += sum(feed_one() for _ in range(TRACED))
        gc.collect()
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert read > COUNT // 2  # Inputs that every reader refuses at the first byte would show little.
    assert kept_bytes < 200 * TRACED


@long
@pytest.mark.offered("atheris")
def test_coverage_guided_inputs_do_not_crash(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "tests.fuzz", "--atheris", "--count", "10000", "--seed", "1", "--corpus", str(tmp_path)],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr[-4000:]
    reached = [int(edges) for edges in re.findall(r"cov: (\d+)", done.stderr)]
    assert reached[-1] > reached[0] > 100  # It saw the readers' code, and found more of it than the vectors do.
    assert not list(tmp_path.glob("failed-*"))


def test_inputs_derive_from_the_corpus_and_the_seed() -> None:
    one, same, other = Corpus(1), Corpus(1), Corpus(2)
    assert len(one.entries) > 40
    inputs = [one.next() for _ in range(100)]
    assert inputs == [same.next() for _ in range(100)]
    assert inputs != [other.next() for _ in range(100)]


def test_unexpected_exception_propagates(monkeypatch: pytest.MonkeyPatch) -> None:
    readers = Readers()

    def broken(data: bytes) -> None:
        raise (KeyError if data else WireError)(data)

    monkeypatch.setattr("tests.fuzz.targets.wire.decode", broken)
    with pytest.raises(KeyError):
        readers.feed(b"\x02")


def test_command_runs_the_requested_count(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--count", "200", "--seed", "3"]) == 0
    assert capsys.readouterr().out.startswith("200 inputs")
    assert main(["--input", "02"]) == 0
