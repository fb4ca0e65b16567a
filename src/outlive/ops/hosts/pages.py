"""A host's two listeners beside its front. Both answer before it is a member.

admin_port        under TLS: all of `ops/admin.py`, and /checks, /cluster/status, /cluster/checks
admin_port + 1    in the clear, for kubelets and load balancers: only PUBLIC, and /leader
"""

import asyncio
from collections.abc import Awaitable, Callable

import msgspec

from outlive import limits
from outlive.intercept.connection import Respond
from outlive.intercept.server import Handler
from outlive.ops.checks import Finding
from outlive.ops.hosts.others import Row
from outlive.ops.members import JSON
from outlive.protocols.problems import problem
from outlive.protocols.requests import Request
from outlive.tasks import WatchedTasks
from outlive.types import Outcome

PUBLIC = (b"/livez", b"/readyz", b"/healthcheck", b"/metrics")
LEADER_TICKS = round(0.9 / limits.TICK_SECONDS)
"""keepalived asks once a second. A question that stays open in between hears of an election at once."""
ANSWERING_MAX = 16
"""Pages that are being made at once. The work goes on when a client leaves, so its connection is no bound."""
BUSY = problem(503, "overloaded", "Too many questions at once", "ask again", retryable=True, retry_after=1)
OK = Outcome(200, b"", b"ok\n")
FOLLOWS = Outcome(503, b"", b"follower\n")
JOINING = problem(503, "joining", "This host is no member yet", "see `outlive status`")
PRIVATE = problem(404, "not_found", "No such page", "this port is for probes; all else is at the admin port")


class Pages:
    """The admin listener. `gather` asks all hosts for one page."""

    def __init__(
        self,
        status: Callable[[], Row],
        checks: Callable[[], Awaitable[list[Finding]]],
        gather: Callable[[str], Awaitable[Row]],
    ) -> None:
        self.sidecar: Handler | None = None
        self.status = status
        self._checks = checks
        self._gather = gather
        self._answering = WatchedTasks()

    def handle(self, request: Request, respond: Respond) -> None:
        """Answer one request."""
        if request.target == b"/status":
            respond(_json(self.status()), b"", False)
        elif request.target in (b"/checks", b"/cluster/status", b"/cluster/checks"):
            self._answer_later(request.target.decode(), respond)
        elif self.sidecar is not None:
            self.sidecar.handle(request, respond)
        else:
            respond(OK if request.target == b"/livez" else JOINING, b"", False)

    def _answer_later(self, path: str, respond: Respond) -> None:
        if len(self._answering) >= ANSWERING_MAX:
            respond(BUSY, b"", False)
            return
        self._answering.start(self._answer(path, respond))

    async def _answer(self, path: str, respond: Respond) -> None:
        if path == "/checks":
            respond(_json({"findings": await self._checks()}), b"", False)
        else:
            respond(_json(await self._gather(path.removeprefix("/cluster"))), b"", False)


class Probes:
    """The listener that anybody may ask."""

    def __init__(self, pages: Pages) -> None:
        self._pages = pages

    def handle(self, request: Request, respond: Respond) -> None:
        """Answer one request."""
        if request.target.partition(b"?")[0] in PUBLIC:
            self._pages.handle(request, respond)
        elif request.target in (b"/leader", b"/leader?wait"):
            self._leader(respond, LEADER_TICKS if request.target.endswith(b"wait") else 0)
        else:
            respond(PRIVATE, b"", False)

    def _leader(self, respond: Respond, ticks: int) -> None:
        leads = self._pages.status().get("role") == "leader"
        if leads or not ticks:
            respond(OK if leads else FOLLOWS, b"", False)
        else:
            asyncio.get_running_loop().call_later(limits.TICK_SECONDS, self._leader, respond, ticks - 1)


def _json(document: Row) -> Outcome:
    return Outcome(200, JSON, msgspec.json.encode(document) + b"\n")
