"""Whether a version of the service may take over the data of a run, and what is done to that data for it.

    when                               then
    it is the version on record        nothing changes
    nothing was ever asked             it starts as a newcomer would
    --keep-log                         all copies get the snapshot that they agree on, and the log stays
    else, it is a deploy               refused unless sound snapshots stand for all of the log; that is then dropped

What a deploy drops is kept in `before-N`, where the version before can be run again.
"""

from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import msgspec

from outlive.errors import Broken, IdentityRefused
from outlive.ops.rundir import ClusterInfo, RunDirectory
from outlive.ops.version import (
    Stopped,
    Version,
    drop_place,
    mark_for_rebuild,
    most_alike,
    move_own_state,
    newest_snapshot,
    overwritten,
    requests_at_stake,
    share_agreed_snapshot,
    start_anew,
)
from outlive.paths import exists, matching
from outlive.replica.drill_verdict import not_taken_back
from outlive.replica.place import Place

THEIR_VERSION = "the version that took them ran"


class Admission:
    """Admits a version to `directory`, while none of its replicas runs. Its fields then say what became of the data."""

    def __init__(self, directory: RunDirectory) -> None:
        self.kept: Path | None = None
        """Where the log and the snapshots of the version before are, if this run has exchanged it."""
        self.kept_earlier: Path | None = None
        """The same for the last version that took writes, if the one before took none: it may never have come up."""
        self.is_rollback = False
        """That exchange has brought back the version of the last snapshot."""
        self.warnings: list[str] = []
        """What the operator should check after that exchange."""
        self._directory = directory

    def admit(
        self,
        cluster: ClusterInfo,
        version: Version,
        *,
        keep_log: bool = False,
        ignored: Sequence[str] = (),
        contract: bool = False,
    ) -> ClusterInfo:
        """The cluster, with this version of the service on record from now on.

        Raises IdentityRefused if requests that another one answered may have to be executed again, unless the user says
        by `keep_log` that this makes no difference. `ignored` are places in which snapshots may differ. A `contract`
        service keeps its own state.
        """
        if cluster.versions[:1] == [version]:
            return cluster
        if way_back := self._way_back(cluster, version):
            self.warnings.append(f"another version has run since, so check that it lost nothing; {way_back}")
        if cluster.versions and not cluster.files and all(one.is_unused() for one in self._directory.stopped(cluster)):
            self.warnings += start_anew(self._directory.stopped(cluster), contract=contract)
        elif cluster.versions and not keep_log:
            change = cluster.versions[0].change_to(version)
            self._refuse_if_lacking(cluster, change, ignored, way_back)
            self._refuse_if_doubted(cluster, change, version)
            self._refuse_if_at_stake(cluster, change, version)
            self._refuse_if_unmigrated(cluster, version)
            if (earlier := self._earlier_version(cluster)) not in (None, version.digest):
                self.kept_earlier = self._left_by(cluster, earlier)
            self.is_rollback = earlier == version.digest
            self._close_log(cluster, ignored, lambda: self._refuse_if_at_stake(cluster, change, version))
        elif cluster.versions and not cluster.files:
            self._keep_log(cluster, ignored, contract=contract)
        for home in matching(self._directory.path, "r[0-9]*"):
            if warning := drop_place(home, self._directory.project, contract=contract):
                self.warnings.append(f"{home.name}: {warning}")
        cluster = msgspec.structs.replace(cluster, versions=[version], may_have_migrated=False)
        self._directory.remember(cluster)
        return cluster

    def _way_back(self, cluster: ClusterInfo, version: Version) -> str:
        """Name the data that this version left at a deploy, if a later one has taken a snapshot since."""
        left = self._left_by(cluster, version.digest)
        if left is None or self._earlier_version(cluster) == version.digest:
            return ""
        return f"for the state that this version left, without the writes since, use --data-dir {left}"

    def _left_by(self, cluster: ClusterInfo, digest: str | None) -> Path | None:
        """Return the last `before-N` of the version with that digest."""
        left = (path for path, theirs in self._versions_left(cluster) if theirs.digest == digest)
        return max(left, key=lambda path: (len(path.name), path.name), default=None)

    def _versions_left(self, cluster: ClusterInfo) -> Iterator[tuple[Path, Version]]:
        """Yield each `before-N` of this cluster, with the version that left it."""
        for path in matching(self._directory.path, "before-*"):
            try:
                known = RunDirectory(path).known_cluster()
            except Broken, OSError:
                continue  # it can't be run either
            if known is not None and known.cluster == cluster.cluster and known.versions:
                yield path, known.versions[0]

    def _refuse_if_lacking(self, cluster: ClusterInfo, change: str, ignored: Sequence[str], way_back: str) -> None:
        """Raise IdentityRefused if the newest snapshot of any replica is known to leave state out.

        Two versions may have taken one at the same index, and the deploy hands on what most replicas have.
        """
        replicas = self._directory.stopped(cluster)
        newest = filter(None, (replica.snapshot() for replica in replicas))
        takers = {snapshot.manifest.version or cluster.versions[0].digest for snapshot in newest}
        known = (one.misread(by, ignored).found for by in takers or [cluster.versions[0].digest] for one in replicas)
        if found := next(filter(None, known), None):
            mend = (
                "first mend only the export or the restore of that version (keep any migration in it), run it with"
                " --keep-log, and write once (if writes are refused, drop the dead letter before); it gets back what"
                " the log still holds; if that place holds no state, run the last version once with that flag"
                f"{self._how_to_undo()}"
            )
            if found.version != cluster.versions[0].digest:
                mend = (
                    "an earlier version took those; if the last one has mended the export, run it once more, write"
                    " once, and end it with `outlive stop`; to go back to the version before it, add --keep-log"
                )
            why = not_taken_back(found.read).why
            raise IdentityRefused(
                f"{change}, and the snapshots leave state out: {why} - {self._directory.path}",
                f"if this version answers the requests since alike, add --keep-log; {way_back}" if way_back else mend,
            )

    def _how_to_undo(self) -> str:
        undo = "; to undo a deploy and all writes since, give the newest before-N in there as --data-dir"
        return undo if any(matching(self._directory.path, "before-*")) else ""

    def _refuse_if_doubted(self, cluster: ClusterInfo, change: str, version: Version) -> None:
        """Raise IdentityRefused if a restore or a drill has failed, except in a deploy which this version undoes."""
        if cluster.snapshots_doubted and not self._undoes_deploy(cluster, version):
            earlier = self._earlier_version(cluster)
            before = next((one for _, one in self._versions_left(cluster) if one.digest == earlier), version)
            way_back = (
                "" if before == version else f"; nor is this a rollback: {before.change_to(version, THEIR_VERSION)}"
            )
            raise IdentityRefused(
                f"{change}, and the snapshots have failed a restore or a drill{way_back} - {self._directory.path}",
                "a warning above says what failed, or else `outlive logs`; if this change mends that, and answers"
                " requests as the last version did, add --keep-log; otherwise first mend only that in the last version"
                " (its code, such as a limit on bodies, or a flag), run it with --keep-log, drop the dead letter if"
                f" writes are refused, and write once{self._how_to_undo()}",
            )

    def _undoes_deploy(self, cluster: ClusterInfo, version: Version) -> bool:
        """Say whether this version took the snapshot at which all logs start, and nobody has taken one since."""
        if self._earlier_version(cluster) != version.digest:
            return False
        return all(one.held() and one.held()[0].slot == one.log_start() for one in self._directory.stopped(cluster))

    def _refuse_if_at_stake(self, cluster: ClusterInfo, change: str, version: Version) -> None:
        """Raise IdentityRefused unless snapshots stand for all of the log."""
        replicas = self._directory.stopped(cluster)
        if requests := requests_at_stake(replicas):
            bare, replace = [one.name for one in replicas if requests_at_stake(replicas, at=[one])], ""
            if 0 < len(bare) < len(replicas):
                change += f", there is no sound last snapshot at {' and '.join(bare)}"
                replace = f"; if {bare[0]} does not come up for that, run `outlive members replace {bare[0]}` first"
            left = self._left_by(cluster, version.digest)
            rollback = (
                "this is a rollback: if this version answers and stores alike what the last one has executed, add"
                " --keep-log (writes that Outlive refused don't count; drop their dead letter afterwards); else have"
                f" the last one take a last snapshot{replace}; or use --data-dir {left}, which lacks the writes since"
            )
            deploy = (
                "if it answers and stores them alike, failed ones too, add --keep-log; else have the old version take a"
                f" last snapshot (docs/new-version.md){replace}; --fresh drops them"
            )
            raise IdentityRefused(
                f"{change}, and what was asked since (commands: {requests}) would be executed again by other rules:"
                f" answered writes could vanish - {self._directory.path}",
                rollback if left else deploy,
            )

    def _refuse_if_unmigrated(self, cluster: ClusterInfo, version: Version) -> None:
        """Raise IdentityRefused if this version would get a state that it may not know.

        A version that takes no write takes no snapshot, so what it has migrated is in none.
        """
        if cluster.may_have_migrated and self._earlier_version(cluster) not in (None, version.digest):
            raise IdentityRefused(
                "the last version may have migrated the state or rolled it back, but took no write and so no snapshot:"
                f" this one would get the state from before that - {self._directory.path}",
                "if this one takes the older state, as a mend of a restore that lost data does, add --keep-log; else,"
                " if the last version's data is sound, run it, write once, and stop it",
            )

    def _earlier_version(self, cluster: ClusterInfo) -> str | None:
        """Return the version that took the newest snapshot, if that is not the one that ran last.

        That one may have migrated the state since, even if it never came up.
        """
        newest = newest_snapshot(self._directory.stopped(cluster))
        taken_by = newest.manifest.version if newest else ""
        return None if taken_by in ("", cluster.versions[0].digest) else taken_by

    def _keep_log(self, cluster: ClusterInfo, ignored: Sequence[str], *, contract: bool) -> None:
        """Have all copies of another version begin with the same state, as far as they agree on one."""
        replicas = self._directory.stopped(cluster)
        if contract and self._earlier_version(cluster) is not None:
            self.kept = self._directory.copy_logs(cluster, replicas)
            _have_restored(replicas, self.kept)
        share_agreed_snapshot(replicas, ignored)

    def _close_log(self, cluster: ClusterInfo, ignored: Sequence[str], check_again: Callable[[], None]) -> None:
        """Leave only snapshots of what another version was asked; all as it was is kept beside them.

        Any look at a snapshot may find it damaged, and fall back on an older one. So `check_again` comes last.
        """
        replicas = self._directory.stopped(cluster)
        if not all(replica.snapshot() for replica in replicas):
            check_again()
            return
        source, parted = most_alike(replicas, ignored)
        if beyond := [one.name for one in parted if one.starts_after(source.held()[0].slot)]:
            raise IdentityRefused(
                f"{beyond[0]} differs, and its log starts after the snapshot that most have - {self._directory.path}",
                f"run the last version, and `outlive members replace {beyond[0]}`; then deploy again",
            )
        self.kept = self._directory.copy_logs(cluster, replicas)
        self.warnings += overwritten(source, parted, self.kept)
        _have_restored(replicas if self._earlier_version(cluster) else [*parted], self.kept)
        check_again()
        for replica in replicas:
            replica.keep_only_snapshot_of(source)
        for replica in replicas:
            replica.drop_log()


def _have_restored(replicas: Sequence[Stopped], kept: Path) -> None:
    """Have these copies restored, and keep what their services had.

    One without files in `kept` is restored there too. Its state may be in a server, where the next version changes it.
    """
    homes = {replica.name: replica.directory.parent for replica in replicas}
    for old in matching(kept, "r[0-9]*"):
        if old.name in homes:
            move_own_state(homes[old.name], old)
        place = Place(old / "place", RunDirectory(kept.parent).project, old / "app")
        if not (place.uses_state_dir() or (exists(old / "place") and place.strays())):
            mark_for_rebuild(old)
