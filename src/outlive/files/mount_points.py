"""The user's directories on which the working copy is mounted for the service.

A mount belongs to a directory, not to its path. Once the path leads to another directory, the service writes there, and
nobody replicates that. The service's own view can't be asked: it may end right after its answer.
"""

import contextlib
import os
from collections.abc import Sequence

from outlive.errors import StorageBroken


class MountPoints:
    """Notices when one of these paths leads elsewhere than it did before the service started."""

    def __init__(self, paths: Sequence[str]) -> None:
        self._paths = paths
        self._held: dict[str, int] = {}
        """Descriptors. Without them, a new directory could get the inode of a deleted one."""

    def hold(self) -> None:
        """Note where the paths lead now."""
        self.release()
        for path in self._paths:
            with contextlib.suppress(OSError):  # nothing is there, so whatever comes is new
                self._held[path] = os.open(path, os.O_PATH)

    def release(self) -> None:
        """Close the descriptors."""
        while self._held:
            os.close(self._held.popitem()[1])

    def check(self) -> None:
        """Raise StorageBroken if the service could have written past its working copy."""
        for path in filter(self._leads_elsewhere, self._paths):
            what = f"{path} was deleted or replaced, or a link to it was: it no longer leads to the service's files"
            raise StorageBroken(what, "the service starts again on its files; leave that directory in place")

    def _leads_elsewhere(self, path: str) -> bool:
        try:
            found = os.stat(path)
        except OSError:  # nothing can be written there
            return False
        return path not in self._held or not os.path.samestat(found, os.fstat(self._held[path]))
