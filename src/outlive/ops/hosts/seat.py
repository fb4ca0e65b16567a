"""Which replica a host is. That is kept beside the log, so that both are lost together."""

import secrets
from pathlib import Path

import msgspec

from outlive.durable import fsync_path, replace_file
from outlive.errors import IdentityRefused, StorageBroken
from outlive.paths import exists
from outlive.storage.identity import MARKER_NAME, claimed_epoch

FILE = "seat.json"


class Seat(msgspec.Struct, frozen=True):
    """What one disk is to its cluster."""

    name: str
    """What the user calls the cluster."""
    token: str
    """Drawn when the disk was first used."""
    cluster: str = ""
    """The name and a random part: two clusters of one name must not take each other for peers."""
    founders: dict[str, str] = {}
    """Tokens and addresses of replicas 1, 2, 3 and so on."""
    replica: int = 0
    """0 until it is a member."""
    peers: dict[str, str] = {}
    """Numbers and addresses of the members at the time when it joined."""
    epoch: int = 1

    def as_founder(self, cluster: str, founders: dict[str, str]) -> Seat:
        """Return the seat of this disk, which is among the founders."""
        peers = {str(number): address for number, address in enumerate(founders.values(), 1)}
        return Seat(self.name, self.token, cluster, founders, [*founders].index(self.token) + 1, peers)

    def save(self, data: Path) -> Seat:
        """Make it durable, and return it. Raises OSError."""
        data.mkdir(parents=True, exist_ok=True)
        replace_file(data / FILE, msgspec.json.encode(self))
        fsync_path(data.parent)
        return self


def how_to_rejoin(data: Path) -> str:
    """Return a hint. It names the directory, for the user's own is often called `data` too."""
    return f"empty {data.parent}, and this host joins as a new member"


def load(data: Path, name: str) -> Seat:
    """Return the seat in a data directory; an empty one gets a token. Raises Broken, and OSError."""
    has_log = exists(data / MARKER_NAME)
    if not has_log and not exists(data / FILE):
        return Seat(name, secrets.token_hex(8)).save(data)
    try:
        seat = msgspec.json.decode((data / FILE).read_bytes(), type=Seat)
    except (FileNotFoundError, msgspec.MsgspecError) as error:
        raise StorageBroken(f"missing or damaged - {data / FILE}", how_to_rejoin(data)) from error
    if seat.name != name:
        raise IdentityRefused(f"belongs to cluster {seat.name}, not to {name} - {data}", "give each its own data_dir")
    return msgspec.structs.replace(seat, epoch=claimed_epoch(data)) if has_log else seat  # a rescue raises the epoch
