"""Which TCP sockets listen, and which processes hold them.

This is asked at every connection to the service and at each of its starts, so it goes to sock_diag(7). /proc/net/tcp
lists all connections of the machine, and takes tens of milliseconds even if there are few.
"""

import contextlib
import functools
import os
import socket
import struct
import threading
from collections.abc import Iterator

import psutil

from outlive.addresses import Address

IPV4 = bytes(10) + b"\xff\xff"
"""How an IPv4 address starts as one of IPv6."""
_NETLINK_SOCK_DIAG, _TCPDIAG_GETSOCK, _DUMP, _LISTEN = 4, 18, 0x301, 1 << 10
_QUESTION = struct.Struct("=IHH8x4x2s46xI4x")
"""nlmsghdr and inet_diag_req: length, type and flags; port and states."""
_HEADER = struct.Struct("=IH10x")
"""nlmsghdr: length and type."""
_SOCKET = struct.Struct("=B3x2s2x16s44xI")
"""inet_diag_msg: family, port, host and inode."""
_ANSWER_BYTES = 32 * 1024
_asking = threading.Lock()


def listening_sockets(port: int = 0) -> dict[str, bytes]:
    """Return the TCP sockets that listen, at one port or at any, with their hosts. A kernel may tell of none."""
    found = _listening(port).items()
    return {name: IPV4 + host[:4] if family == socket.AF_INET else host for name, (family, _, host) in found}


def listening_descriptors(pid: int) -> dict[int, Address]:
    """Return those by which a process listens, with their addresses. Raises psutil.Error."""
    if not (sockets := _listening(0)):  # this process listens too, so the kernel can't tell
        connections = psutil.Process(pid).net_connections("tcp")
        return {one.fd: tuple(one.laddr) for one in connections if one.status == psutil.CONN_LISTEN}
    return {descriptor: _address(*sockets[name]) for descriptor, name in _targets(pid) if name in sockets}


def _targets(pid: int) -> Iterator[tuple[int, str]]:
    """Yield each descriptor of a process, and what it leads to."""
    try:
        for descriptor in os.listdir(f"/proc/{pid}/fd"):
            with contextlib.suppress(FileNotFoundError):  # it has just been closed
                yield int(descriptor), os.readlink(f"/proc/{pid}/fd/{descriptor}")
    except PermissionError as error:
        raise psutil.AccessDenied(pid) from error
    except (FileNotFoundError, ProcessLookupError) as error:
        raise psutil.NoSuchProcess(pid) from error


def _address(family: int, port: bytes, host: bytes) -> Address:
    return socket.inet_ntop(family, host[:4] if family == socket.AF_INET else host), int.from_bytes(port)


def _listening(port: int) -> dict[str, tuple[int, bytes, bytes]]:
    """Return family, port and host of each socket, by what a descriptor in /proc leads to."""
    try:
        kernel = _kernel()
    except OSError:
        return {}
    with _asking:
        os.write(kernel, _QUESTION.pack(_QUESTION.size, _TCPDIAG_GETSOCK, _DUMP, port.to_bytes(2), _LISTEN))
        return {f"socket:[{inode}]": (family, at, host) for family, at, host, inode in _answers(kernel)}


@functools.cache
def _kernel() -> int:
    """Return a descriptor that stays open: when an answer comes, clients may have taken all others."""
    return socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, _NETLINK_SOCK_DIAG).detach()


def _answers(kernel: int) -> Iterator[tuple[int, bytes, bytes, int]]:
    while True:
        data, offset = os.read(kernel, _ANSWER_BYTES), 0
        while offset < len(data):
            length, kind = _HEADER.unpack_from(data, offset)
            if kind != _TCPDIAG_GETSOCK:  # the end, or the kernel can't tell
                return
            yield _SOCKET.unpack_from(data, offset + _HEADER.size)
            offset += length
