"""Where the copies of a run start: at the snapshots that the last run left, or further back in the log.

Either may be the only one that holds an answered write. So where they differ the operator chooses, and the choice holds
for all copies: one that started elsewhere would part from the others. The steps, in their order:

    when                                             then
    the data of a replica is gone                    any other version is refused
    a replica's log or answers can't be read         a deploy is refused
    a `contract` copy last ran an earlier version    it gets the present code, and is rebuilt if that differs
    most replicas contradict the log of one          it will not start, nor get a snapshot; a deploy is refused
    --trust log                                      the snapshots are put aside, as far as all logs reach back
    there are drills                                 the last snapshot is cross-checked, unless no deploy can rest on it
    --trust snapshot                                 all get it, and the logs are cut there; refused if it is in doubt
    else, it is not what the log leads to            the run is refused
    else, it is in doubt, and the service changed    that version's are put aside: nobody could check them later
    else, it has passed, and most have it            those that are behind get it: theirs was not checked
    it has passed, and a majority has it             those whose own differs get it, unless it may lack a request
    --keep-log, and the last snapshot is sound       the new version is refused if its replay comes to something else

A deploy takes only the check and the refusals from here. The rest is in `admission`.
"""

from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from outlive.config import ConfigRefused, RunConfig, SidecarConfig, load_sidecar
from outlive.errors import IdentityRefused, Misuse, OutliveError, StorageBroken
from outlive.ops.cross_check import check_new_version, check_snapshots, unchecked
from outlive.ops.rundir import ClusterInfo, RunDirectory, Trust
from outlive.ops.version import (
    Stopped,
    Version,
    drop_place,
    go_by_log,
    go_by_snapshot,
    leaves_state_out,
    mark_outvoted,
    newest_snapshot,
    overwritten,
    requests_at_stake,
    share_agreed_snapshot,
    startable,
    where_parted,
)
from outlive.paths import exists
from outlive.replica.difference import Difference
from outlive.replica.kept_ledger import KeptLedger

BY_LOG = "snapshots that the log can stand in for are moved to snapshots.unused, and the log is executed instead"
NOT_BY_LOG = (
    "warning: --trust log changes nothing: there is no snapshot that every replica's log can stand in for - that is"
    " fine if you mend a restore, and nothing was written since its deploy; if only one log is cut that far, see"
    " docs/snapshots.md, The cross-check; the log from before a deploy is in before-N"
)
CONVERTED_BEFORE = (
    "a new member may start from an older version's snapshot, while the copies go on from later ones - if you have"
    " changed how that snapshot is loaded, run once with --trust log"
)
TOO_SHORT = "; that does not help while a log starts after that snapshot (%s): see docs/new-version.md"
MISSED_VERSION = "has missed a change of version, so it is rebuilt; its directories are in the newest"
UNKNOWN_VERSION = (
    "warning: %s can't be read, so that copy's version is unknown - if its disk was away at the last deploy, run"
    " `outlive members replace %s`"
)
LOG_NOT_CHECKED = "this version could not be checked against the log: %s - see that it stores old writes as before"
ONLY_ANSWERS = (
    "this version replays the whole log untried: if it answers an old write otherwise, writes or all"
    " requests are refused, and `outlive status` says the way back - what it stores is not compared, so see to that"
)
GONE_HINT = (
    "mount its disk; if that is lost, first run the last version, and `outlive members replace %s`; if most are"
    " lost, see docs/membership.md; --fresh drops all data"
)
DAMAGED_HINT = (
    "if it is the disk, see to that and start again; else first run the last version, `outlive members replace %s`, and"
    " `outlive stop`; then deploy"
)
UNLIKE_HINT = (
    "if a SIGTERM to the service or a deleted file has cost state, run the last version with --trust log; to"
    " keep what a read, a timer or another environment has put there, add --trust snapshot; if it means nothing, name"
    " it with --snapshot-ignore"
)


class Resumption:
    """Prepares the stopped replicas in `directory` for a `run` by requests, and tells the user by `note`."""

    def __init__(
        self, run: RunConfig, directory: RunDirectory, note: Callable[[str], None], trust: Trust | None
    ) -> None:
        self.differed: dict[str, str] = {}
        """By name, the copies that had parted when this run began, and where."""
        self.unchecked = ""
        """The warning for a cross-check that came to no result, or for what it can't tell."""
        self.replays_other_version = False
        """This version has taken over the log of another, by `--keep-log`."""
        self._run, self._directory, self._note, self._trust = run, directory, note, trust
        self._ignored = run.snapshot.ignore
        self._driver = "directory" if run.state == "directory" else run.snapshot.driver
        self._has_drills = self._driver != "none" and run.snapshot.drill

    def prepare(self, cluster: ClusterInfo, version: Version, *, keep_log: bool) -> ClusterInfo:
        """Return the cluster, with any new doubt. Raises IdentityRefused, Misuse or StorageBroken."""
        is_other = cluster.versions[:1] != [version]
        is_deploy = is_other and not keep_log
        self._directory.refuse_other_driver(cluster, self._driver, drops_log=is_deploy or self._trust == "snapshot")
        if not cluster.versions:
            return cluster
        self.replays_other_version = is_other and keep_log
        if is_other:
            self._refuse_without_data(cluster)
        elif self._run.state == "contract":  # any other copy gets the code anew at each start
            self._drop_old_code(cluster, version)
        if is_deploy:
            self._refuse_with_damaged_log(cluster)
        self._spare_outvoted(cluster, is_deploy=is_deploy)
        if self._trust == "log":
            self._trust_log(cluster, is_deploy=is_deploy)
        result = self._check(cluster, is_deploy=is_deploy) if self._has_drills else ""
        if result == "not_restored":
            cluster = msgspec.structs.replace(cluster, snapshots_doubted=True)
        if self._trust == "snapshot" and not is_deploy:
            self._trust_snapshot(cluster)
        elif self._has_drills and not is_deploy:
            if self._run.state != "contract":  # which goes on from its own state
                self._follow_check(cluster, result, is_other=is_other)
                self._warn_of_old_conversion(cluster, version)
            self._compare(cluster, has_passed=result == "passed")
        return cluster

    def check_kept_log(self, cluster: ClusterInfo, version: Version, configs: Mapping[int, SidecarConfig]) -> None:
        """After `prepare`, raise IdentityRefused if `--keep-log` is wrong for a version that would run with `configs`.

        Not if the user has chosen by `--trust`, nor if the last version has failed: this one may mend that.
        """
        if self._trust or self._run.state == "contract":
            return
        stopped = startable(self._directory.stopped(cluster))
        replicas = [one for one in stopped if one.snapshot()]
        newest = newest_snapshot(replicas)
        if newest is None and self.replays_other_version and not all(one.is_unused() for one in stopped):
            self._note(f"warning: {ONLY_ANSWERS}")
        if newest is None or (taker := newest.manifest.version) == version.digest:
            return
        if cluster.snapshots_doubted or leaves_state_out(replicas, taker, self._ignored):
            return
        if why := check_new_version(replicas, configs, self._note) if self._has_drills else "this run has no drills":
            self._note(f"warning: {LOG_NOT_CHECKED % why}")
            self.unchecked = self.unchecked or LOG_NOT_CHECKED % why

    def _refuse_without_data(self, cluster: ClusterInfo) -> None:
        """A disk that is mounted later would bring the old code, snapshots and log along, and nothing would tell."""
        for one in self._directory.stopped(cluster):
            if cluster.has_run(one.identity.replica) and not one.has_run:
                what = f"the service has changed, and the data of {one.name} is gone - {one.directory}"
                raise IdentityRefused(what, GONE_HINT % one.name)

    def _refuse_with_damaged_log(self, cluster: ClusterInfo) -> None:
        """The store's own advice is to replace the replica, and that takes a run, which is just being refused."""
        for one in self._directory.stopped(cluster):
            try:
                one.last_request()
            except StorageBroken as error:
                what = f"the service has changed, and the log of {one.name} is damaged, or its disk fails: {error.what}"
                raise StorageBroken(what, DAMAGED_HINT % one.name) from error

    def _drop_old_code(self, cluster: ClusterInfo, version: Version) -> None:
        """A disk may have been away all the same, if older files of its replica lie below the mount point."""
        for home in (one.directory.parent for one in startable(self._directory.stopped(cluster))):
            if self._ran_other_version(home, version) and drop_place(home, self._directory.project, contract=True):
                self._note(f"warning: {home.name} {MISSED_VERSION} {home}/state-N")

    def _ran_other_version(self, home: Path, version: Version) -> bool:
        """Damaged settings are no reason for a rebuild: that would lose what the export forgets."""
        settings = home / "sidecar.toml"  # a `before-N` has none
        try:
            return exists(settings) and load_sidecar(settings).version not in ("", version.digest)
        except ConfigRefused:
            self._note(UNKNOWN_VERSION % (settings, home.name))
            return False

    def _spare_outvoted(self, cluster: ClusterInfo, *, is_deploy: bool) -> None:
        replicas = self._directory.stopped(cluster)
        mark_outvoted([*filter(None, (self._answers_of(one, is_deploy=is_deploy) for one in replicas))], len(replicas))
        for one in (one for one in replicas if is_deploy and one.is_outvoted):
            what = f"{one.name} has another log than most replicas, and a deploy would drop it - {one.directory}"
            replace = f"run the last version, and `outlive members replace {one.name}`"
            raise IdentityRefused(what, f"save the writes that only it has (docs/membership.md); then {replace}")

    def _answers_of(self, replica: Stopped, *, is_deploy: bool) -> KeptLedger | None:
        try:
            return replica.answers(self._run.ignored_fields)
        except OSError as error:
            if not is_deploy:
                return None  # its sidecar says so, and must not keep the others from starting
            what = f"the service has changed, and the answers of {replica.name} can't be read: {error}"
            raise StorageBroken(what, DAMAGED_HINT % replica.name) from error

    def _trust_log(self, cluster: ClusterInfo, *, is_deploy: bool) -> None:
        if is_deploy:
            raise Misuse("--trust log, and a deploy drops the log", "first run the last version with that flag")
        self._note(BY_LOG if go_by_log(self._directory.stopped(cluster)) else NOT_BY_LOG)

    def _check(self, cluster: ClusterInfo, *, is_deploy: bool) -> str:
        """Return the result of the cross-check; empty if there was nothing to check."""
        replicas, last = self._directory.stopped(cluster), cluster.versions[0].digest
        if is_deploy and requests_at_stake(replicas):
            return ""  # `Admission.admit` refuses that whatever a check finds, so nobody has to wait for one
        report = check_snapshots(startable(replicas), last, self._run, self._note, drops_log=is_deploy)
        self.unchecked = unchecked(report)
        if report is not None and report.result == "unlike_log" and self._trust != "snapshot":
            what = f"the last snapshot and the log differ in {report.why} - {self._directory.path}"
            raise IdentityRefused(what, UNLIKE_HINT)
        return "" if report is None else report.result

    def _trust_snapshot(self, cluster: ClusterInfo) -> None:
        replicas = self._directory.stopped(cluster)
        newest = newest_snapshot(startable(replicas))
        if newest is None:
            raise Misuse("--trust snapshot, and there is no snapshot", "leave that flag out")
        if cluster.snapshots_doubted or leaves_state_out(replicas, newest.manifest.version, self._ignored):
            what = "--trust snapshot would cut the log, but the snapshots have failed a restore, a drill or the check"
            raise IdentityRefused(what, "leave that flag out, or use --trust log; then mend the export or the restore")
        kept = self._directory.copy_logs(cluster, replicas)
        for warning in overwritten(*go_by_snapshot(replicas, self._ignored), kept):
            self._note(f"warning: {warning}")
        undo = f"to undo that and all later writes, run the last version with --data-dir {kept} --trust log"
        self._note(f"all copies start from the last snapshot, as at a deploy; {undo}")

    def _follow_check(self, cluster: ClusterInfo, result: str, *, is_other: bool) -> None:
        """If nothing has changed, the sidecars see to doubtful snapshots: they go on from the log, and say why."""
        replicas, last = self._directory.stopped(cluster), cluster.versions[0].digest
        if result == "not_restored":
            retires = is_other or cluster.restore_settings != restore_settings(self._run)
        else:  # once that read is ignored, they would count as sound
            retires = is_other and leaves_state_out(replicas, last, self._ignored)
        if retires and go_by_log(replicas, last):
            self._note(BY_LOG)
            self.unchecked = ""
        elif result == "passed" and len({held[0].index if (held := one.held()) else 0 for one in replicas}) > 1:
            try:
                share_agreed_snapshot(replicas, self._ignored)
            except OutliveError as error:  # a full disk is no reason not to start
                self._note(f"warning: {error.what}")

    def _warn_of_old_conversion(self, cluster: ClusterInfo, version: Version) -> None:
        """A restore that has lost state at a deploy may be mended now. The snapshots since then still lack it."""
        replicas = startable(self._directory.stopped(cluster))
        if deployed := [one.log_start() for one in replicas if one.has_old_conversion(version.digest)]:
            short = [one.name for one in replicas if one.starts_after(max(deployed))]
            warning = CONVERTED_BEFORE + (TOO_SHORT % ", ".join(short) if short else "")
            self._note(f"warning: {warning}")
            self.unchecked = self.unchecked or warning

    def _compare(self, cluster: ClusterInfo, *, has_passed: bool) -> None:
        """Mend a copy that has parted only if both the log and a majority speak against it. Else just name it.

        If those others have left out a failed request, it may be the only one with the writes that rested on that.
        """
        replicas = self._directory.stopped(cluster)
        try:
            if found := where_parted(replicas, self._ignored):
                source, parted, has_majority = found
                self.differed = {one.name: f"from {source.name} in {where}" for one, where in parted.items()}
                is_by_log = has_passed and source.can_be_checked()  # without a log, the check passes too
                if is_by_log and has_majority and not any(one.has_left_out for one in replicas if one not in parted):
                    self._mend(cluster, source, parted)
        except (OutliveError, OSError) as error:  # as for a full disk
            self._note(f"warning: the last snapshots can't be compared or shared: {error}")

    def _mend(self, cluster: ClusterInfo, source: Stopped, parted: Mapping[Stopped, Difference]) -> None:
        slot = source.held()[0].slot
        mendable = {one: parted[one] for one in startable([*parted]) if not one.starts_after(slot)}
        if mendable:
            kept = self._directory.copy_logs(cluster, self._directory.stopped(cluster))
            for one, warning in zip(mendable, overwritten(source, mendable, kept), strict=True):
                self._note(f"warning: {warning}")
                one.keep_only_snapshot_of(source)
                del self.differed[one.name]


def restore_settings(run: RunConfig) -> list[str]:
    """Return those that say when and how the service is given a snapshot."""
    return [run.ready, run.snapshot.put, *run.snapshot.restore]
