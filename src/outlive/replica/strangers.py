"""Other programs that listen where the service does, as SO_REUSEPORT allows. The kernel gives them some of its clients.

The question comes up with every connection to the service, so it goes to sock_diag(7): /proc/net/tcp is too slow.
"""

import functools
import os
import socket
import struct
import threading
from collections.abc import Callable, Collection, Iterator

from outlive.replica.listeners import sockets_at, target

_NETLINK_SOCK_DIAG, _TCPDIAG_GETSOCK, _DUMP, _LISTEN = 4, 18, 0x301, 1 << 10
_QUESTION = struct.Struct("=IHH8x4x2s46xI4x")
"""nlmsghdr and inet_diag_req: length, type and flags; port and states."""
_HEADER = struct.Struct("=IH10x")
"""nlmsghdr: length and type."""
_SOCKET = struct.Struct("=B7x16s44xI")
"""inet_diag_msg: family, host and inode."""
_ANSWER_BYTES = 32 * 1024
_IPV4 = bytes(10) + b"\xff\xff"
"""How an IPv4 address starts as one of IPv6."""
_WILDCARDS = {bytes(16): b"", _IPV4 + bytes(4): _IPV4}
"""For :: and 0.0.0.0, how the hosts start that they stand for."""
_asking = threading.Lock()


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


def listening_sockets(port: int = 0) -> dict[str, bytes]:
    """Return the TCP sockets that listen, at one port or at any, with their hosts. A kernel may tell of none."""
    try:
        kernel = _kernel()
    except OSError:
        return {}
    with _asking:
        os.write(kernel, _QUESTION.pack(_QUESTION.size, _TCPDIAG_GETSOCK, _DUMP, port.to_bytes(2), _LISTEN))
        return {
            f"socket:[{inode}]": _IPV4 + host[:4] if family == socket.AF_INET else host
            for family, host, inode in _answers(kernel)
        }


@functools.cache
def _kernel() -> int:
    """Return a descriptor that stays open: when an answer comes, clients may have taken all others."""
    return socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG).detach()


def _answers(kernel: int) -> Iterator[tuple[int, bytes, int]]:
    while True:
        data, offset = os.read(kernel, _ANSWER_BYTES), 0
        while offset < len(data):
            length, kind = _HEADER.unpack_from(data, offset)
            if kind != _TCPDIAG_GETSOCK:  # the end, or the kernel can't tell
                return
            yield _SOCKET.unpack_from(data, offset + _HEADER.size)
            offset += length
