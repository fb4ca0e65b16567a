"""The service's files and directories of the operator's: how they get out, and others in."""

import asyncio
import os
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

from outlive.durable import copy_tree, remove_tree, sync_file_system
from outlive.errors import Misuse
from outlive.files.changes import Change, Gone
from outlive.files.own import own_contents
from outlive.types import Index


class Elsewhere(Misuse):
    """Another replica has to do it, and nothing was done here."""


NOT_HERE = Elsewhere("no replica executes the service now", "see `outlive status` and `outlive logs`")
UNKNOWN = Misuse(
    "another replica has come to execute the service in the middle of it",
    "the service has either all of the new files or none: take them out and see",
)


class Replacement(NamedTuple):
    """Files that are to take the place of the service's."""

    source: Path
    before: Path
    """Where those go that the service has."""
    done: asyncio.Future[Index | Misuse]
    """Where in the log it counted, or why nothing was replaced."""

    def changes(self, image: Path) -> Iterator[Change]:
        """Yield what makes `image` the same as `source`."""
        yield from map(Gone, sorted(os.listdir(os.fsencode(image))))
        yield from own_contents(self.source)


def copy_out(image: Path, to: Path) -> None:
    """Copy `image` to `to`, whole or not at all, and have the disk take it. Raises Misuse, also if something is there.

    Blocks. The image must not change meanwhile.
    """
    refuse_taken(to)
    try:
        draft = Path(tempfile.mkdtemp(prefix=f".{to.name}.", dir=to.parent))
    except OSError as error:
        raise Misuse(f"can't write there: {error.strerror} - {to}", "name a new directory in a writable one") from error
    try:
        copy_tree(image, draft / "files")
        sync_file_system(draft)
        (draft / "files").rename(to)
    except ChildProcessError as error:
        raise Misuse(f"the files can't be copied: {error} - {to}", "see whether there is room") from error
    except OSError as error:
        raise Misuse(f"can't be made: {error.strerror} - {to}", "name a new directory") from error
    finally:
        remove_tree(draft)


def refuse_taken(to: Path, hint: str = "name a new directory, or move it away") -> None:
    """Raise Misuse if anything has that name. An empty directory would be replaced, and lose its rights and mounts."""
    if os.path.lexists(to):
        raise Misuse(f"something is there already - {to}", hint)


def refuse_partial(source: Path) -> None:
    """Raise Misuse unless there are files, and all can be read."""
    try:
        if not any(source.iterdir()):
            hint = "the service would lose all it has: name the one that has the files"
            raise Misuse(f"holds nothing - {source}", hint)
    except OSError as error:
        raise Misuse(f"no directory to read: {error.strerror} - {source}", "name the one that has the files") from error
    for path in source.rglob("*"):
        if not os.access(path, os.R_OK, effective_ids=True, follow_symlinks=False):
            raise Misuse(f"can't be read by the replicas - {path}", "have it belong to who runs them")
