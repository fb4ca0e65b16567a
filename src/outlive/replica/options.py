"""The options of one copy. A stand-in gets them whole, so that it treats the service as the living copy does."""

from pathlib import Path
from typing import NamedTuple

from outlive import limits
from outlive.protocols.fields import HttpLimits
from outlive.replica.majority import MajorityOptions
from outlive.replica.starter import StateMode
from outlive.types import ReplicaId


class CopyOptions(NamedTuple):
    """What an operator, or a simulated world, decides about one copy."""

    cluster: str
    me: ReplicaId
    address: str
    """Of the service, "host:port"."""
    answers: Path
    """Directory for what this replica answered, and has to stand by."""
    http: HttpLimits
    state: StateMode = "volatile"
    pipeline: int = 1
    call_seconds: float = limits.CALL_SECONDS
    ready: str = ""
    """A path, if any, that the service answers with 2xx once it is up."""
    majority: MajorityOptions = MajorityOptions()
    passes_max: int = limits.PASS_CONNECTIONS_MAX
    tunnels_max: int = limits.TUNNELS_MAX
