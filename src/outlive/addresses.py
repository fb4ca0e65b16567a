"""Addresses: host and port, as settings, memberships and greetings write them."""

import ipaddress

from outlive.errors import Misuse

Address = tuple[str, int]


def split_address(address: str, port_min: int = 1) -> Address:
    """Return host and port of "host:port" or "[v6]:port". Raises `Misuse`."""
    host, _, port = address.rpartition(":")
    bracketed = host.startswith("[") and host.endswith("]")
    is_port = port.isascii() and port.isdigit() and port_min <= int(port) < 65536
    if not host or not is_port or (":" in host and not bracketed):
        raise Misuse(f"{address!r} is not an address", "write host:port, or [host]:port for IPv6")
    return host.removeprefix("[").removesuffix("]"), int(port)


def join_address(host: str, port: int) -> str:
    """Return "host:port" or "[v6]:port"."""
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def is_loopback(host: str) -> bool:
    """Say whether what listens on `host` is reached from this machine only; of names, that is known of localhost."""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_unspecified(host: str) -> bool:
    """Say whether `host` means every interface, so that nobody could dial it."""
    try:
        return ipaddress.ip_address(host).is_unspecified
    except ValueError:
        return False
