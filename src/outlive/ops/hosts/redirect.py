"""Leads clients who dial the service's own port to the front, by a rule of nftables.

The rule is in `prerouting`, so it holds only for connections from elsewhere. The sidecar still reaches the service.
"""

import subprocess

from outlive.durable import program
from outlive.errors import Misuse


def add(port: int, front: int) -> None:
    """Set the rule, in place of an earlier one. Raises Misuse."""
    chain = f"type nat hook prerouting priority -100; fib daddr type local tcp dport {port} redirect to :{front};"
    _nft(f"{_removal(port)}table inet outlive_{port} {{ chain clients {{ {chain} }}; }}\n")


def remove(port: int) -> None:
    """Remove the rule, if there is one. Raises Misuse."""
    _nft(_removal(port))


def _removal(port: int) -> str:
    return f"add table inet outlive_{port}\ndelete table inet outlive_{port}\n"


def _nft(script: str) -> None:
    try:
        subprocess.run([program("nft"), script], capture_output=True, text=True, check=True)
    except FileNotFoundError as error:
        raise Misuse("no such program: nft", "install nftables") from error
    except subprocess.CalledProcessError as error:
        why = error.stderr.strip().partition("\n")[0]
        raise Misuse(f"the redirect can't be set: {why}", "it takes root, or the capability NET_ADMIN") from error
