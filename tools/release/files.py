"""In-memory file trees for image layers, and reproducible tar archives of them."""

from __future__ import annotations

import ast
import contextlib
import fcntl
import gzip
import hashlib
import importlib.util
import io
import marshal
import os
import shutil
import tarfile
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from pathlib import Path, PurePosixPath


@dataclass(frozen=True, slots=True)
class File:
    """A file; or a symbolic link, if it has a target; or a directory, if it has no content. All belong to root."""

    content: bytes | None = None
    mode: int = 0o644
    link: str = ""


Tree = dict[str, File]
"""Files by path, without a leading slash."""

DIRECTORY = File(mode=0o755)
_SHIPPED = frozenset({".py", ".html", ".css", ".js", ".json"})
_KEEPS_DOCSTRINGS = "/config/kinds/"
"""`lbctl generate` takes the descriptions in the CRDs from these docstrings."""


def with_parents(tree: Mapping[str, File]) -> Tree:
    """Return the tree with all parent directories added, sorted by path."""
    parents = {str(parent) for path in tree for parent in PurePosixPath(path).parents}
    parents.discard(".")
    complete = dict.fromkeys(parents, DIRECTORY) | dict(tree)
    return dict(sorted(complete.items()))


def compiled(tree: Mapping[str, File]) -> Tree:
    """Return the bytecode of the Python files, which the interpreter loads without checking their source.

    This process must run the same version of Python as the image.
    """
    bytecode = {}
    for path, file in sorted(tree.items()):
        if not path.endswith(".py") or file.content is None:
            continue
        try:
            module = ast.parse(file.content, f"/{path}")
            if _KEEPS_DOCSTRINGS not in f"/{path}":
                _blank_docstrings(module)
            code = compile(module, f"/{path}", "exec", dont_inherit=True)
        except SyntaxError, ValueError:  # Templates and examples in libraries, which nobody imports.
            continue
        source = PurePosixPath(path)
        name = f"{source.parent}/__pycache__/{source.stem}.{_TAG}.pyc"
        unchecked = (1).to_bytes(4, "little")  # PEP 552
        header = importlib.util.MAGIC_NUMBER + unchecked + importlib.util.source_hash(file.content)
        bytecode[name] = File(header + marshal.dumps(code))
    return bytecode


def _blank_docstrings(node: ast.AST) -> None:
    """Replace the docstrings in a syntax tree, to save memory. `python -OO` would also remove the assertions."""
    for child in ast.iter_child_nodes(node):
        match child:
            case ast.Expr(value=ast.Constant(value=str()) as docstring):
                docstring.value = "-"  # For an empty one, a dataclass would generate its own, which is slow.
            case ast.stmt():
                _blank_docstrings(child)


_TAG = PurePosixPath(importlib.util.cache_from_source("x.py")).name.split(".")[1]


def tar(tree: Mapping[str, File], *, timestamp: int) -> bytes:
    """A tar archive of these files."""
    written = io.BytesIO()
    with tarfile.open(fileobj=written, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for path, file in with_parents(tree).items():
            entry = tarfile.TarInfo(path)
            entry.mtime = timestamp
            entry.mode = file.mode
            if file.link:
                entry.type = tarfile.SYMTYPE
                entry.linkname = file.link
                entry.mode = 0o777
            elif file.content is None:
                entry.type = tarfile.DIRTYPE
            else:
                entry.size = len(file.content)
            archive.addfile(entry, io.BytesIO(file.content or b""))
    return written.getvalue()


def write(tree: dict[str, File], folder: Path) -> None:
    """Write a layer as files, all with the time 0, so that a container engine makes the same layer of the same files."""
    folder.mkdir(parents=True, exist_ok=True)
    for path, file in with_parents(tree).items():
        target = folder / path
        if file.link:
            target.symlink_to(file.link)
        elif file.content is None:
            target.mkdir(exist_ok=True)
            target.chmod(file.mode)
        else:
            target.write_bytes(file.content)
            target.chmod(file.mode)
    for path in (".", *with_parents(tree)):  # Only now, because a new file changes the time of its directory.
        os.utime(folder / path, (0, 0), follow_symlinks=False)


def package_files(root: Path, packages: Iterable[str]) -> Tree:
    """Return the modules of our packages and their data files, by their paths below `root`."""
    paths: list[Path] = []
    for package in packages:
        paths += [path for path in (root / package).rglob("*") if path.suffix in _SHIPPED]
    return {str(path.relative_to(root)): File(path.read_bytes()) for path in sorted(paths)}


def compressed(content: bytes) -> bytes:
    """Return the content gzipped, without a timestamp."""
    return gzip.compress(content, compresslevel=6, mtime=0)


@contextlib.contextmanager
def file_lock(folder: Path, what: str) -> Iterator[None]:
    """Hold an exclusive lock in this directory, because builds may run concurrently."""
    folder.mkdir(parents=True, exist_ok=True)
    with (folder / f"{what}.lock").open("w") as file:
        fcntl.flock(file, fcntl.LOCK_EX)
        yield


def cached_dir(folder: Path, name: str, key: bytes, download: Callable[[Path], None]) -> Path:
    """Return the cache directory for `key`. On a miss, remove older versions and call `download` to fill it."""
    cached = folder / f"{name}-{hashlib.sha256(key).hexdigest()[:16]}"
    with file_lock(folder, name):
        if not cached.is_dir():
            for old in folder.glob(f"{name}-*"):
                shutil.rmtree(old)
            unfinished = folder / f"{name}-unfinished"
            unfinished.mkdir()
            download(unfinished)
            unfinished.rename(cached)
    return cached


def size(trees: Iterable[Mapping[str, File]]) -> int:
    """Return the total size of the files in bytes."""
    contents = (file.content for tree in trees for file in tree.values())
    return sum(len(content) for content in contents if content)
