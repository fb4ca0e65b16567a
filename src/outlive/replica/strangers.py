"""Other programs that listen where the service does, as SO_REUSEPORT allows. They get some of its clients."""

from collections.abc import Callable, Collection

from outlive.replica.listeners import sockets_at, target
from outlive.replica.sockets import IPV4, listening_sockets

_WILDCARDS = {bytes(16): b"", IPV4 + bytes(4): IPV4}
"""For :: and 0.0.0.0, how the hosts start that they stand for."""


class Strangers:
    """Looks for them at `port`; `pids` returns the processes of the service."""

    def __init__(self, port: int, pids: Callable[[], Collection[int]]) -> None:
        self.port = port
        self._pids = pids
        self._harmless: Collection[str] = ()

    def found(self) -> bool:
        """Say whether there is one. Blocks for some milliseconds if one of several sockets at the port is new."""
        sockets = listening_sockets(self.port)
        if len(sockets) < 2 or all(one in self._harmless for one in sockets):
            return False
        try:
            ours = {target(path) for path in sockets_at(self.port, self._pids())}
        except OSError:  # descriptors have run out, so the new socket may be anybody's
            return True
        hosts = tuple(_WILDCARDS.get(host, host) for one, host in sockets.items() if one in ours)
        others = {one for one, host in sockets.items() if one not in ours and host.startswith(hosts)}
        if others & listening_sockets(self.port).keys():  # one that has just been closed may have been ours
            return True
        self._harmless = sockets
        return False
