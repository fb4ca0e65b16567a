"""The two ways to a cluster's membership from the command line.

A run has a supervisor, which starts and ends processes along with the change. Sidecars that something else keeps alive
are asked at the admin listener of any one of them: there, who comes is started by whoever keeps them.
"""

import ssl
import time
from typing import Any, Protocol

from outlive import limits
from outlive.consensus.quorum import majority
from outlive.errors import Misuse
from outlive.ops import client
from outlive.ops.changes import ASK_AGAIN
from outlive.ops.options import ask
from outlive.ops.rundir import RunInfo

PAUSE_SECONDS = 0.2


def voters(members: dict[str, Any]) -> list[str]:
    """Return the voters in the document of /members."""
    return [member["name"] for member in members["members"] if member["role"] == "voter"]


def refuse_if_needed(name: str, rows: list[dict[str, Any]]) -> None:
    """Raise Misuse if writes would wait for a service without this replica. `rows` are the voters' from /status.

    The leader looks only at who votes, but an answer takes a majority of copies whose services run. A replica that
    can't answer is never needed, or two of them would each keep the other in. One that replays is about to answer.
    """
    able = {row["name"] for row in rows if row["state"] in ("ready", "lagging")}
    if not any(row.get("answers") == "majority" for row in rows):  # a sidecar that is starting has not said
        return
    replays = any(row["name"] == name and row["state"] == "replaying" for row in rows)
    if replays and (index := max(row.get("long_open") or 0 for row in rows)):
        what = f"writes wait for command {index}, and {name} may settle it once it has replayed the log"
        raise Misuse(what, f"wait for that, then run `outlive members remove {name}`; nothing was removed")
    lacking = ", ".join(row["name"] for row in rows if row["state"] in ("starting", "replaying", "down"))
    if name in able and lacking and len(able) - 1 < majority(len(rows) - 1):
        what = f"without {name} too few copies could answer: the service of {lacking} is not ready"
        raise Misuse(what, f"wait for that, or first replace or remove {lacking}; nothing was removed")


def why_not_ready(row: dict[str, Any]) -> str:
    """Say what keeps the replica with this row of /status from clients; nothing if it is ready."""
    if row["state"] == "ready":
        return ""
    if why := row.get("why_not_up"):
        return f"its service does not come up: {why}"
    return f"it is rebuilt: {why}" if (why := row.get("why_rebuilt")) else f"it is {row['state']}"


class Cluster(Protocol):
    """A cluster whose membership can be seen and changed. Each raises as `client.ask` does."""

    def members(self) -> dict[str, Any]:
        """Return the document of /members."""
        ...

    def add(self) -> str:
        """Have a replica come, and return its name."""
        ...

    def why_not_serving(self, name: str) -> str:
        """Say why a replica takes no clients; nothing if it does, as far as that is known here."""
        ...

    def remove(self, name: str) -> dict[str, Any]:
        """Have a replica go, and return the document of /members after it."""
        ...


class Supervised:
    """The run that `info` describes."""

    def __init__(self, info: RunInfo) -> None:
        self._info = info

    def members(self) -> dict[str, Any]:
        """See Cluster."""
        return ask(self._info, "/members")

    def add(self) -> str:
        """See Cluster."""
        return str(self._change("/members")["name"])

    def why_not_serving(self, name: str) -> str:
        """See Cluster."""
        rows = (row for row in ask(self._info, "/status")["replicas"] if row["name"] == name)
        return why_not_ready(next(rows, {"state": "gone"}))

    def remove(self, name: str) -> dict[str, Any]:
        """See Cluster."""
        voting = voters(self.members())
        refuse_if_needed(name, [row for row in ask(self._info, "/status")["replicas"] if row["name"] in voting])
        return self._change(f"/members/{name}/remove")

    def _change(self, path: str) -> dict[str, Any]:
        return ask(self._info, path, "POST", seconds=3 * limits.CHANGE_SECONDS_MAX)


class Unsupervised:
    """The cluster of the sidecar whose admin listener is at `url`; a newcomer is to listen at `address`."""

    def __init__(self, url: str, address: str | None, tls: ssl.SSLContext | None) -> None:
        self._url = url.rstrip("/") + "/members"
        self._address = address
        self._tls = tls

    def members(self) -> dict[str, Any]:
        """See Cluster."""
        return client.ask(self._url, tls=self._tls)

    def add(self) -> str:
        """See Cluster."""
        replica = self.members()["last_id"] + 1
        self._change({"add": {"replica": replica, "address": self._address}})
        return f"r{replica}"

    def why_not_serving(self, name: str) -> str:
        """See Cluster. Whoever keeps the newcomer has to see to that: its admin listener is not known here."""
        return ""

    def remove(self, name: str) -> dict[str, Any]:
        """See Cluster."""
        if not name.removeprefix("r").isdecimal():
            raise Misuse(f"{name} is no replica's name - command line", "give it as in r1")
        return self._change({"remove": {"replica": int(name.removeprefix("r"))}})

    def _change(self, wish: dict[str, Any]) -> dict[str, Any]:
        deadline = time.monotonic() + limits.CHANGE_SECONDS_MAX
        while True:
            fields = {"If-Match": f'"{self.members()["version"]}"'}
            try:
                return client.ask(self._url, "POST", limits.CHANGE_SECONDS_MAX + 1, wish, fields, self._tls)
            except Misuse as error:
                if not error.what.endswith(ASK_AGAIN) or time.monotonic() > deadline:
                    raise
            time.sleep(PAUSE_SECONDS)
