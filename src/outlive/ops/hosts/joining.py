"""How a host with an empty disk becomes a member.

An empty disk does not tell a first start from a loss. A replica that forgot its votes must never vote again under its
old number, and two such must never found a second cluster. So the host asks the others:

    all hosts answer, and all are empty     the first one founds the cluster, with the tokens of these very disks
    its token is among the founders         it takes that founder's number
    there is a cluster without its token    the member that was at its address is removed, and it gets a new number
    anything else                           it waits, and says for what
"""

import secrets
import time
from collections.abc import Sequence

import structlog

from outlive import limits
from outlive.addresses import split_address
from outlive.errors import Misuse
from outlive.ops.hosts.others import NEW_SETTINGS, OTHER_CLUSTER, Others, Row
from outlive.ops.hosts.seat import Seat
from outlive.ops.hosts.settings import BY_FILES, how_to_accept

log = structlog.get_logger(room="hosts")


class EarlierNewcomer:
    """A member that began to join before this host. One joins at a time, so a dead one would keep all others out."""

    def __init__(self, others: Others, lost_after: float) -> None:
        self._others = others
        self._lost_after = lost_after
        self._silent_since: dict[int, float] = {}

    async def remove_if_lost(self, at: Row, own_address: str) -> Row:
        """Return the members as the host `at` has them, but for a lost one. Raises OutliveError until it is lost.

        That is safe even if it lives: it has no vote, and the change is refused if it got one meanwhile.
        """
        members: Row = at["members"]
        learners = (one for one in members["members"] if one["role"] == "learner" and one["address"] != own_address)
        learner = next(learners, None)
        if learner is None or "seat" in (await self._others.rows([split_address(learner["address"])[0]]))[0]:
            self._silent_since.clear()
            return members
        if time.monotonic() - self._silent_since.setdefault(learner["replica"], time.monotonic()) < self._lost_after:
            what = f"{learner['name']} began to join before this host, and gives no answer"
            raise Misuse(what, f"start it, or it is removed after {self._lost_after:g} s")
        log.warning("removes a lost newcomer", member=learner["name"], at=learner["address"])
        return await _change(at["host"], members, {"remove": {"replica": learner["replica"]}}, self._others)


async def try_to_join(seat: Seat, me: str, hosts: Sequence[str], others: Others, earlier: EarlierNewcomer) -> Seat:
    """Return the seat of a member. Raises OutliveError if it is too early; then it is safe to try again."""
    rows = await others.rows(hosts)
    _refuse_strangers(seat, me, rows)
    seated = _seated(rows)
    if not seated:
        return _found(seat, me, rows, others)
    _refuse_misfit(next(row for row in rows if row["host"] == me), seated)
    theirs = Seat(**seated[0]["seat"])
    if seat.token in theirs.founders:
        return seat.as_founder(theirs.cluster, theirs.founders)
    leaders = [row for row in seated if row.get("leader")]
    if not leaders:
        raise Misuse("the cluster has no leader that could take this host in", "start a majority of its hosts")
    newest = max(leaders, key=lambda row: (row["members"]["version"], row["role"] == "leader"))
    address = others.peer_address(me)
    members = await earlier.remove_if_lost(newest, address)
    return await _replace(seat, address, newest | {"members": members}, others)


def was_removed(seat: Seat, rows: Sequence[Row]) -> bool:
    """Say whether the cluster has gone on without this member: a host that has a majority says so."""
    views = (row["members"] for row in rows if row["state"] == "ready" and row.get("cluster") == seat.cluster)
    return any(seat.replica <= view["last_id"] and str(seat.replica) not in _addresses(view) for view in views)


def refuse_used(rules: str, rows: Sequence[Row]) -> None:
    """Raise Misuse unless a majority shows that nothing was asked under other `rules`.

    A founder with an empty log may have been away: it would execute the others' requests by its own rules.
    """
    seated = _seated(rows)
    if any(row["rules"] != rules and _may_be_used(row) for row in seated):
        hint = f"give this host the same; if it answers and stores old requests alike, {how_to_accept(rules)}"
        raise Misuse("the cluster runs another version of the service, and may have been asked something", hint)
    if 2 * len(seated) <= len(rows):
        what = "the service has changed here, and too few hosts tell whether it was used"
        raise Misuse(what, f"start the others; if they are gone, {how_to_accept(rules)}")


def _seated(rows: Sequence[Row]) -> list[Row]:
    """Return the hosts that answered, and have a replica's number."""
    return [row for row in rows if "seat" in row and row["seat"]["replica"]]


def _may_be_used(row: Row) -> bool:
    """A host whose sidecar has not started yet can't tell."""
    return "applied" not in row or bool(row["applied"] or row["lag"])


def _refuse_strangers(seat: Seat, me: str, rows: Sequence[Row]) -> None:
    seats = {row["host"]: Seat(**row["seat"]) for row in rows if "seat" in row}
    if me not in seats or seats[me].token != seat.token:  # or it would remove a living member as its own former life
        raise Misuse(f"the name {me} does not lead to this host", "check host.name, and what it resolves to")
    clusters = {one.cluster for one in seats.values()} - {""}
    if len(clusters) > 1 or any(one.name != seat.name for one in seats.values()):
        named = ", ".join(f"{host} to {one.cluster or one.name}" for host, one in seats.items())
        raise Misuse(f"the hosts belong to different clusters: {named}", OTHER_CLUSTER)


def _refuse_misfit(own: Row, seated: Sequence[Row]) -> None:
    theirs = {row["rules"] for row in seated}
    by_files = any(rules.startswith(BY_FILES) for rules in (own["rules"], *theirs))
    if own["rules"] not in theirs and (by_files or not own["accepted"]):
        what = "the cluster runs another version of the service, replicates other files, or has another http.key_scope"
        other_way = "" if by_files else f"; if it answers and stores old requests alike, {how_to_accept(own['rules'])}"
        raise Misuse(what, f"give this host the same{other_way}")
    for row in seated:
        # Whoever has our version may have got it while the log was empty, with nobody's word for it.
        vouched_for = by_files or own["accepted"] or row.get("accepted")
        if row["rules"] != own["rules"] and _may_be_used(row) and not vouched_for:
            what = f"the hosts run different versions of the service: {row['host']} has another than this one"
            raise Misuse(what, f"see which has written the log, and give that to all; or {how_to_accept(own['rules'])}")
        if (consensus := row.get("consensus", own["consensus"])) != own["consensus"]:
            raise Misuse(f"the cluster orders by {consensus}", "give this host the same `consensus`")
        if (storage := row.get("storage", own["storage"])) != own["storage"]:
            raise Misuse(f"the cluster's storage is {storage}", "give this host the same `storage`")
        if 0 < len(row["hosts"]) < 3 and own["host"] not in row["hosts"]:
            what = f"{row['host']} does not list this host, so it would found a second cluster if it lost its disk"
            raise Misuse(what, NEW_SETTINGS)


def _found(seat: Seat, me: str, rows: Sequence[Row], others: Others) -> Seat:
    if silent := [row["host"] for row in rows if "seat" not in row]:
        raise Misuse(f"no answer from {', '.join(silent)}", "a first start needs all hosts: one may have the data")
    if rows[0]["host"] != me:
        raise Misuse(f"{rows[0]['host']} has not founded the cluster yet", "see its log")
    founders = {row["seat"]["token"]: others.peer_address(row["host"]) for row in rows}
    if len(founders) < len(rows):
        raise Misuse("two names lead to one host, or its disk was copied", "give each host an empty data_dir")
    return seat.as_founder(f"{seat.name}-{secrets.token_hex(4)}", founders)


async def _replace(seat: Seat, address: str, at: Row, others: Others) -> Seat:
    """Only a number that this very request was given is safe to take. One whose answer was lost is removed again."""
    members = at["members"]
    for number, theirs in _addresses(members).items():
        if theirs == address:
            members = await _change(at["host"], members, {"remove": {"replica": int(number)}}, others)
    replica = members["last_id"] + 1
    await _change(at["host"], members, {"add": {"replica": replica, "address": address}}, others)
    peers = {number: theirs for number, theirs in _addresses(members).items() if theirs != address}
    return Seat(**at["seat"] | {"token": seat.token, "replica": replica, "peers": peers | {str(replica): address}})


async def _change(host: str, members: Row, wish: Row, others: Others) -> Row:
    fields = {"If-Match": f'"{members["version"]}"'}
    return await others.ask(
        host, "/members", method="POST", seconds=limits.CHANGE_SECONDS_MAX + 1, body=wish, fields=fields
    )


def _addresses(members: Row) -> dict[str, str]:
    return {str(member["replica"]): member["address"] for member in members["members"]}
