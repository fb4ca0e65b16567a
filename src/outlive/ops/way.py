"""What a sidecar wants of either way to replicate a service: `ByRequests` or `ByFiles`."""

import socket
from collections.abc import Coroutine
from typing import Any, Protocol

from outlive.intercept.connection import Respond
from outlive.ops.progress import Work
from outlive.protocols.requests import Request


class Way(Protocol):
    """One replica's part in keeping the service alive, and the doors of its clients."""

    @property
    def ready(self) -> bool:
        """Whether clients may come here."""
        ...

    @property
    def state(self) -> str:
        """Where this replica stands, in a word."""
        ...

    async def open(self) -> None:
        """Open this replica's own front."""
        ...

    async def share(self, address: str, queue: socket.socket | None) -> str:
        """Let clients come by the front that ready replicas share, and take those who wait there in `queue`.

        Returns the address as it was bound.
        """
        ...

    def leave(self, address: str) -> None:
        """Take no more clients there."""
        ...

    def duties(self) -> list[Coroutine[Any, Any, None]]:
        """Return what goes on until the end."""
        ...

    def handle(self, request: Request, respond: Respond) -> None:
        """Answer a request of an operator."""
        ...

    def status(self) -> dict[str, Any]:
        """Return what /status tells of it."""
        ...

    def work(self) -> Work | None:
        """Return the long work that is under way, if any."""
        ...

    def give_up(self) -> None:
        """The cluster does not want this replica any more: answer those who wait for it."""
        ...

    async def drain(self) -> None:
        """Finish what clients have begun."""
        ...

    async def close(self) -> None:
        """End the service, and let go of everything."""
        ...
