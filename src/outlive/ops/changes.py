"""Members of a run that come and go: a newcomer gets ports, a directory and a process, a leaver loses them.

The order of things matters, for the supervisor may die between any two. A newcomer is on record before the cluster
hears of it, so that it is started again whatever happens; a leaver is dropped only once the cluster has let it go. Its
directory stays, for the operator to look at and to delete.
"""

import asyncio
import contextlib
import time
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Protocol

from outlive import limits
from outlive.config import SidecarConfig
from outlive.consensus.core import NO_LEADER
from outlive.errors import Misuse, NetworkRefused, OutliveError
from outlive.ops import client
from outlive.ops.members import NO_LEADER_HINT
from outlive.strict_toml import suggest

ASK_AGAIN = ("ask again", NO_LEADER)
"""How the texts of refusals end that are worth another try: nobody leads while leadership is handed over."""
MOVE_SECONDS_MAX = 1.0
"""So long a removal waits for the leaver's clients to move. Idle ones, and those of its own port, never do."""


class Run(Protocol):
    """What changes: see `supervisor.Supervisor`."""

    @property
    def configs(self) -> Mapping[str, SidecarConfig]:
        """Settings of every sidecar by name."""

    def expect(self, number: int) -> SidecarConfig:
        """Put a newcomer on record, and return its settings."""

    def welcome(self, config: SidecarConfig) -> None:
        """Start a newcomer, unless it runs."""

    def dismiss(self, name: str) -> None:
        """Take a replica off the record, and end it if it runs."""


class Changes:
    """Carries out one change at a time."""

    def __init__(self, run: Run) -> None:
        self._run = run
        self._busy = asyncio.Lock()
        self._last_removed = 0
        """The highest number that was removed. Even if no member had it, peers refuse another store under it."""

    async def members(self, leaving: str = "") -> dict[str, Any]:
        """Return the newest that the replicas say of their members. The leader knows most of the rest.

        Who is `leaving` is asked only if nobody else can tell: it may hang. Raises NetworkRefused if nobody can.
        """
        others = [name for name in self._run.configs if name != leaving]
        known = await self._believed(others, leaving) or await self._believed([leaving] if leaving else [], leaving)
        if not known:
            raise NetworkRefused("no replica answers", "a newcomer can't before it has caught up; see `outlive status`")
        return max(known, key=lambda one: (int(one[1]["version"]), one[1]["leader"] == one[0]))[1]

    async def _believed(self, asked: Sequence[str], leaving: str) -> list[tuple[str, dict[str, Any]]]:
        asking = (asyncio.to_thread(client.ask, f"http://{self._run.configs[name].admin}/members") for name in asked)
        answers = zip(asked, await asyncio.gather(*asking, return_exceptions=True), strict=True)
        return [(name, said) for name, said in answers if isinstance(said, dict) and _can_tell(name, said, leaving)]

    async def add(self) -> dict[str, Any]:
        """Add one replica; it votes once it has caught up.

        Raises Misuse with the reason of a refusal, and NetworkRefused if nobody can tell whether it was added.
        """
        async with self._busy:
            number = max((await self.members())["last_id"], self._last_removed) + 1
            name = f"r{number}"
            # One may be left over from an attempt of which it was not known whether it would succeed.
            left = self._run.configs.get(name)
            config = left or self._run.expect(number)
            wish = {"add": {"replica": number, "address": config.peers[str(number)]}}
            try:
                answer = await self._ask_for(wish, lambda members: name in names(members))
            except NetworkRefused:  # it may be a member all the same, and without a process nobody could tell
                self._run.welcome(config)
                raise
            except OutliveError:
                if left is None:
                    self._run.dismiss(name)
                raise
            self._run.welcome(config)
            return answer | {"name": name}

    async def remove(self, name: str) -> dict[str, Any]:
        """Remove a replica for good. Raises Misuse with the reason of a refusal."""
        async with self._busy:
            if name not in self._run.configs:
                raise Misuse(f"no replica {name}", suggest(name, self._run.configs))
            if len(self._run.configs) > 1:
                await _send_clients_away(self._run.configs[name])
            wish = {"remove": {"replica": int(name[1:])}}
            answer = await self._ask_for(wish, lambda members: name not in names(members), leaving=name)
            self._run.dismiss(name)
            self._last_removed = max(self._last_removed, int(name[1:]))
            return answer | {"name": name}

    async def _ask_for(
        self, wish: dict[str, Any], made: Callable[[dict[str, Any]], bool], leaving: str = ""
    ) -> dict[str, Any]:
        """Ask until the change is made, or refused for a reason that does not pass.

        Once an attempt was not answered, no refusal is final: the change may be made, or be the one that is under way.
        """
        deadline = time.monotonic() + limits.CHANGE_SECONDS_MAX
        refusal: OutliveError | None = None
        while True:
            members = await self.members(leaving)
            if made(members):
                return members
            if refusal is not None and time.monotonic() > deadline:
                raise refusal
            try:
                return await self._post(wish, members)
            except client.Unanswered as error:
                refusal = error
            except Misuse as error:
                if not isinstance(refusal, client.Unanswered):
                    if not error.what.endswith(ASK_AGAIN):
                        raise
                    refusal = error
            await asyncio.sleep(limits.SWEEP_SECONDS)

    async def _post(self, wish: dict[str, Any], members: Mapping[str, Any]) -> dict[str, Any]:
        """Ask the leader, or whoever else can be reached.

        Raises Misuse if it is refused, and Unanswered if it may be made though nobody says so.
        """
        if members["leader"] is None:  # a replica that hangs would be asked too, and leave the outcome unknown
            raise Misuse(NO_LEADER, NO_LEADER_HINT)
        fields = {"If-Match": f'"{members["version"]}"'}
        silence = NetworkRefused("no replica answers", "see how they are with `outlive status`")
        for config in sorted(self._configs(), key=lambda config: f"r{config.replica}" != members["leader"]):
            url, seconds = f"http://{config.admin}/members", limits.CHANGE_SECONDS_MAX + 1
            try:
                return await asyncio.to_thread(client.ask, url, "POST", seconds, wish, fields)
            except client.Unanswered as error:
                silence = error
            except NetworkRefused:
                continue
            except Misuse:
                if isinstance(silence, client.Unanswered):
                    break
                raise
        raise silence

    def _configs(self) -> tuple[SidecarConfig, ...]:
        return tuple(self._run.configs.values())


async def _send_clients_away(leaver: SidecarConfig) -> None:
    """Give the clients of the shared front a moment to get their last answers there, and to move to other replicas."""
    admin, deadline = f"http://{leaver.admin}", time.monotonic() + MOVE_SECONDS_MAX
    with contextlib.suppress(OutliveError):  # one that is dead or hangs has to be removed all the same
        await asyncio.to_thread(client.ask, f"{admin}/members/leaving", "POST", MOVE_SECONDS_MAX)
        while time.monotonic() < deadline:
            await asyncio.sleep(limits.SWEEP_SECONDS)
            if not (await asyncio.to_thread(client.ask, f"{admin}/status", "GET", MOVE_SECONDS_MAX))["connections"]:
                return


def _can_tell(name: str, members: Mapping[str, Any], leaving: str) -> bool:
    """Say whether a replica's word counts. If it does not list who is `leaving`, that one's process is ended."""
    if not members["members"]:  # a newcomer that is catching up
        return False
    if name == leaving:  # it may be needed until the others know that it has left
        return leaving in names(members)
    has_heard_of_it = not leaving or int(leaving[1:]) <= members["last_id"]
    return has_heard_of_it or members["leader"] == name  # if the leader has not, it never became a member


def names(members: Mapping[str, Any]) -> list[str]:
    """Return the names in the document of /members."""
    return [member["name"] for member in members["members"]]
