"""Keeps the members in step with the pods of a StatefulSet.

Kubernetes never replaces such a pod on a dead node, since it can't know that the pod has stopped. We can make that
irrelevant: first the member is removed through the log, and only then is its pod deleted by force. The other way round,
two living pods could have one identity.
"""

import asyncio
import contextlib
from collections.abc import Iterable
from datetime import datetime

import structlog

from outlive import limits
from outlive.addresses import split_address
from outlive.config import HostConfig
from outlive.consensus.core import Change
from outlive.errors import Misuse, OutliveError
from outlive.ops.hosts.kubernetes import Kubernetes, Object
from outlive.ordering import Ordering
from outlive.transport import Transport
from outlive.types import ReplicaId

log = structlog.get_logger(room="hosts")

LOOK_SECONDS = 2.0
LEAVE_SECONDS_MAX = 15.0
"""With the drain, this has to fit in the pod's grace period."""
ENDING_SECONDS = 10.0
"""A living node takes away a deleted pod whose replica is down in less time."""
TOGETHER_SECONDS_MAX = 5
"""A claim that is no older than its pod by more than this was made for that pod."""
CLAIMS = "persistentvolumeclaims"


class Pods:
    """The StatefulSet, as one of its pods sees it. A host's name is its pod's, a dot, and the headless Service's."""

    def __init__(self, host: HostConfig) -> None:
        self._api = Kubernetes()
        self._set = host.stateful_set
        self._me, _, self._domain = host.name.partition(".")
        self._lost_after = host.lost_after
        self._silent_since: dict[ReplicaId, float] = {}
        self._ending_since: dict[str, float] = {}
        """When pods were first seen to be Terminating, by their uid. The API server's clock may differ from ours."""

    async def hosts(self) -> list[str]:
        """Return the names of the hosts that there should be. Raises OutliveError."""
        return [f"{pod}.{self._domain}" for pod in await self._wanted()]

    async def refuse_resting_claims(self, founders: int) -> None:
        """Raise Misuse if a pod that is scaled away has a claim. It may hold the cluster, and would bring it back."""
        for name in (_claim_of(f"{self._set}-{ordinal}") for ordinal in range(founders, limits.REPLICAS_MAX)):
            if await self._api.get(CLAIMS, name):
                raise Misuse(f"claim {name} may hold the data", "scale up to its pod, or delete it to begin anew")

    async def leave(self, ordering: Ordering, me: ReplicaId) -> None:
        """Leave the cluster if the set was scaled down below this pod. Scaling to 0 only stops it."""
        refusal = "no leader has removed it in time"
        try:
            async with asyncio.timeout(LEAVE_SECONDS_MAX):
                wanted = await self._wanted()
                while wanted and self._me not in wanted and (refusal := await _remove(ordering, me)):
                    await asyncio.sleep(limits.REPROPOSE_SECONDS)
        except (OutliveError, TimeoutError) as error:
            log.warning("stays a member", why=str(error) or refusal, hint="if the others lack a majority, scale up")

    async def heal(self, ordering: Ordering, mesh: Transport) -> None:
        """Replace lost pods while this replica leads; ends by being cancelled."""
        while True:
            await asyncio.sleep(LOOK_SECONDS)
            overdue = self._overdue(ordering, mesh)
            if ordering.status().role == "leader":
                try:
                    await self._heal(ordering, overdue)
                except OutliveError as error:
                    log.warning("lost pods can't be replaced now", why=error.what)

    def _overdue(self, ordering: Ordering, mesh: Transport) -> list[ReplicaId]:
        now = asyncio.get_running_loop().time()
        silent = {member for member, pod in _pods_of(ordering).items() if pod != self._me} - mesh.connected()
        self._silent_since = {member: self._silent_since.get(member, now) for member in silent}
        return [member for member, since in self._silent_since.items() if now - since >= self._lost_after]

    async def _heal(self, ordering: Ordering, overdue: list[ReplicaId]) -> None:
        found = await self._api.get("statefulsets", self._set)
        wanted = self._pods_in(found)
        if found is None or not wanted:
            return
        names = _pods_of(ordering)
        pods = {name: pod for name in names.values() if (pod := await self._api.get("pods", name))}
        self._note_ending(pods.values())
        revision = found["status"].get("currentRevision")
        for member, name in names.items():
            silent = member in overdue
            if (silent and name not in wanted) or (name in pods and self._is_lost(pods[name], revision, silent=silent)):
                refusal = await _remove(ordering, member)
                event = "a lost member can't be removed" if refusal else "a lost member was removed"
                log.warning(event, member=f"r{member}", pod=name, why=refusal)
        for name in {*wanted} - {*_pods_of(ordering).values()}:
            await self._free(ordering, name)

    def _note_ending(self, pods: Iterable[Object]) -> None:
        now = asyncio.get_running_loop().time()
        ending = (pod["metadata"]["uid"] for pod in pods if _is_ending(pod))
        self._ending_since = {uid: self._ending_since.get(uid, now) for uid in ending}

    def _is_lost(self, pod: Object, revision: str | None, *, silent: bool) -> bool:
        """Say whether a pod will not come back with its data. One that merely keeps crashing still has it.

        So does one that fits on no node because a rollout, away from `revision`, asks for too much.
        """
        about = pod["metadata"]
        if not _is_ending(pod):
            return silent and _fits_nowhere(pod) and about["labels"].get("controller-revision-hash") == revision
        # A replica may run on while its kubelet is dead. It would block rollouts and drains for ever.
        patience: float = ENDING_SECONDS if silent else about["deletionGracePeriodSeconds"] + self._lost_after
        return asyncio.get_running_loop().time() - self._ending_since[about["uid"]] >= patience

    async def _free(self, ordering: Ordering, name: str) -> None:
        """Clear the way for a pod that is no member."""
        pod, claim = await self._api.get("pods", name), await self._api.get(CLAIMS, _claim_of(name))
        if pod is None or not (_is_ending(pod) or _fits_nowhere(pod)) or not await _is_no_member(ordering, name):
            return
        if _is_ending(pod):
            log.warning("deletes a lost pod by force", pod=name)
            await self._api.delete("pods", pod, force=True)
        elif claim is not None and _holds_back(claim, pod):
            log.warning("deletes a claim that ties a pod to a lost node", pod=name)
            await self._api.delete(CLAIMS, claim)
            await self._api.delete("pods", pod)

    async def _wanted(self) -> list[str]:
        return self._pods_in(await self._api.get("statefulsets", self._set))

    def _pods_in(self, stateful_set: Object | None) -> list[str]:
        count = min(stateful_set["spec"]["replicas"], limits.REPLICAS_MAX) if stateful_set else 0
        return [f"{self._set}-{ordinal}" for ordinal in range(count)]


def _pods_of(ordering: Ordering) -> dict[ReplicaId, str]:
    return {member: split_address(address)[0].partition(".")[0] for member, address in ordering.membership.addresses}


def _claim_of(pod: str) -> str:
    return f"data-{pod}"


def _is_ending(pod: Object) -> bool:
    return "deletionTimestamp" in pod["metadata"]


def _fits_nowhere(pod: Object) -> bool:
    return any(condition.get("reason") == "Unschedulable" for condition in pod["status"].get("conditions", ()))


def _holds_back(claim: Object, pod: Object) -> bool:
    """Say whether a pod that fits on no node has inherited a volume. A new claim would only be made again and again."""
    claimed, made = (datetime.fromisoformat(one["metadata"]["creationTimestamp"]) for one in (claim, pod))
    return claim["status"].get("phase") == "Bound" and (made - claimed).total_seconds() > TOGETHER_SECONDS_MAX


async def _is_no_member(ordering: Ordering, pod: str) -> bool:
    """Ask a majority first: a deposed leader may not know that the pod has joined."""
    points: asyncio.Queue[int] = asyncio.Queue()
    ordering.read_barrier(points.put_nowait)
    point = await points.get()
    while ordering.status().point < point:
        await asyncio.sleep(limits.TICK_SECONDS)
    return pod not in _pods_of(ordering).values()


async def _remove(ordering: Ordering, member: ReplicaId) -> str:
    """Return why a member was not removed; nothing if it was."""
    answers: asyncio.Queue[str] = asyncio.Queue()
    ordering.change(Change(member, None), answers.put_nowait)
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(limits.CHANGE_SECONDS_MAX):
            return await answers.get()
    return "no leader has answered"
