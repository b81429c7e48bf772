"""What each values file has last deployed, and to which cluster.

It is kept in the clone, because each clone has its own files.
"""

from __future__ import annotations

import hashlib
from dataclasses import dataclass
from pathlib import Path
from typing import Final

import msgspec

from tools.deploy import values
from tools.deploy.announcements import Baseline
from tools.deploy.cluster import Document
from tools.deploy.shell import DeployError

FOLDER: Final = Path(".deploy")


class Record(msgspec.Struct):
    """The last deployment of one file to one cluster."""

    values: Document | None = None
    """The file's content; None if that is unknown."""
    confirmed_values: Document | None = None
    """Its content in the last run that has succeeded."""
    revision: int = 0
    server: str = ""
    pool: list[str] | None = None
    ingress: str = ""
    """The digest of the bundle."""
    unconfirmed: Baseline | None = None
    """What was announced before a run, kept until a run confirms it. Otherwise a retry would accept the damage as normal."""


@dataclass(frozen=True, slots=True)
class Store:
    """The place of one record. Each values file has a folder, with a file for each cluster."""

    path: Path

    def read(self) -> Record:
        """Return the record; an empty one if there is none."""
        try:
            return msgspec.json.decode(self.path.read_bytes(), type=Record)
        except FileNotFoundError:
            return Record()
        except (OSError, msgspec.DecodeError) as error:
            raise DeployError(f"cannot read {self.path}: {error}", "Correct its owner, or delete it.") from None

    def write(self, record: Record) -> None:
        """Replace the record in one step."""
        self.path.parent.mkdir(parents=True, exist_ok=True)
        draft = self.path.with_suffix(".new")
        values.write(draft, msgspec.json.encode(record).decode())
        draft.replace(self.path)

    def clusters(self) -> set[str]:
        """Return the identities of the clusters to which the file was deployed."""
        return {path.stem for path in self.path.parent.glob("*.json")}

    def servers(self) -> set[str]:
        """Return the URLs of their API servers."""
        return {Store(path).read().server for path in self.path.parent.glob("*.json")}


def store(file: Path, identity: str) -> Store:
    """Return the place for a values file and a cluster. It stays the same if the clone is moved."""
    name = str(file.resolve()).removeprefix(f"{Path.cwd()}/")
    digest = hashlib.sha256(name.encode()).hexdigest()[:12]
    return Store(FOLDER / digest / f"{identity}.json")
