"""Which version of a service a log was written by: the log holds requests, and only that version knows what they do.

A copy of the service is rebuilt by executing the log again. Another version would do so by its own rules, and writes
that were answered could vanish without a word. So command and files stand beside the log, and a run with others is
refused (`admission.Admission`) while there is anything that may have to be executed again. Where snapshots stand
for all of the log, it is dropped, since a newcomer, or a copy whose snapshot fails, would execute it all the same.
"""

import contextlib
import errno
import functools
import hashlib
import itertools
import os
import shlex
import shutil
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

import msgspec

from outlive.consensus.core import Persist
from outlive.durable import (
    as_text,
    copy_tree,
    discard_tree,
    empty_directory,
    file_hash,
    fsync_path,
    remove_tree,
    sync_file_system,
)
from outlive.errors import StorageBroken
from outlive.ordering import Delivered
from outlive.ordering.history import History
from outlive.paths import exists, is_file, is_symlink, matching
from outlive.replica import answers_directory, misread
from outlive.replica.difference import Difference, first_difference
from outlive.replica.histories import EMPTY_LOG, extend_log_digest
from outlive.replica.kept_ledger import KeptLedger
from outlive.replica.misread import KeptMisread
from outlive.replica.other_log import outvoted
from outlive.replica.place import Place
from outlive.replica.wrong_mark import HALF_BUILT, mark_stopped
from outlive.storage import Identity
from outlive.storage.identity import MARKER_NAME, claimed_mode
from outlive.storage.lmdb import LmdbStore
from outlive.storage.snapshot_file import NEW, Snapshot
from outlive.storage.snapshots import DIRECTORY_NAME, SnapshotStore, retire
from outlive.storage.verify import verify_once
from outlive.types import Base, Batch, Index, Slot
from outlive.wire import decode_batch

STARTS_ANEW = "nothing was written yet, so this version starts with its own initial state; the last one's is in %s"
OUTSIDE_STAYS = "; what it has kept outside its directories is yours to empty"
HIDDEN_CHANGED = (
    "%s changed, but hidden directories don't count as a new version, so old writes may be executed by new rules - if"
    " the service uses them, stop and undo that; then change a visible file along with them (docs/new-version.md)"
)
NAMES_MAX = 5
"""Changed files that a refusal or a warning names."""
COMPARED_BYTES_MAX = 32 << 20
"""All clients wait for an ordinary start. So it compares larger snapshots only if their sizes are far apart."""
SIZE_RATIO_MAX = 1.1
"""Equal databases may differ by that much, for each is laid out by its own history."""


class Version(msgspec.Struct, frozen=True):
    """A service, as far as it decides what a request does."""

    command: list[str]
    files: dict[str, str]
    """Digests by name."""

    @property
    def digest(self) -> str:
        """Stands for all of it."""
        return hashlib.sha256(msgspec.json.encode(self)).hexdigest()

    def change_to(self, other: Version, since: str = "the log here was last used") -> str:
        """Say what is different in `other`."""
        if self.command != other.command:
            return f"{since} with `{shlex.join(self.command)}`"
        names = self.files.keys() | other.files.keys()
        changed = sorted(name for name in names if self.files.get(name) != other.files.get(name))
        named = _listed([name + self._mark(name, other) for name in changed])
        only_logs = changed and all(name.endswith(".log") for name in changed)
        return f"{named} changed since {since}" + (" (keep logs outside the project)" if only_logs else "")

    def _mark(self, name: str, other: Version) -> str:
        return " (new)" if name not in self.files else " (gone)" if name not in other.files else ""


class Stopped(NamedTuple):
    """The log and the snapshots of one replica that does not run. Its methods raise as `LmdbStore` does."""

    directory: Path
    identity: Identity

    @property
    def name(self) -> str:
        """Of the replica, as in "r1"."""
        return self.directory.parent.name

    @property
    def has_run(self) -> bool:
        """Whether a sidecar has left its data here."""
        return exists(self.directory / MARKER_NAME)

    @property
    def is_outvoted(self) -> bool:
        """Whether it is known to have another log than most."""
        return answers_directory.is_outvoted(self.directory / answers_directory.DIRECTORY_NAME)

    @property
    def has_left_out(self) -> bool:
        """Whether its snapshots may lack what a failed request had changed."""
        return answers_directory.has_left_out(self.directory / answers_directory.DIRECTORY_NAME)

    def last_request(self) -> Index:
        """Return the index of the last request in the log. A vote counts: it may have been chosen, and answered."""
        chosen, voted = self._log()
        return chosen + sum(batch.size for batch in voted)

    def known(self) -> tuple[Index, list[bytes]]:
        """Return the last request that the log or a snapshot shows as chosen, and the ids of later votes."""
        (chosen, voted), snapshot = self._log(), self.snapshot()
        ids = [command.request_id for batch in voted if batch.size for command in decode_batch(batch)]
        last = max(chosen, snapshot.index if snapshot else 0)
        return last, ids[last - chosen :]

    def is_unused(self) -> bool:
        """Say whether it knows of no request at all."""
        with contextlib.suppress(StorageBroken):  # a damaged log may hold some, and its sidecar names the damage
            return not (any(one.index for one in self.held()) or self.last_request())
        return False

    def _log(self) -> tuple[Index, list[Batch]]:
        """Return the index at which the chosen part of the log ends, and what was voted for after that."""
        if not self.has_run:
            return 0, []
        with self._store() as store:
            recovered = store.recover()
            chosen = recovered.base.index + sum(store.counts(recovered.base.slot + 1, recovered.chosen))
        return chosen, [vote.batch for _, vote in sorted(recovered.votes.items())]

    def snapshot(self, until: Slot | None = None, *, or_older: bool = True) -> Snapshot | None:
        """Return the newest sound snapshot, up to a slot. Damaged ones are put aside; see `newest_at_rest`."""
        return store.newest_at_rest(until, or_older=or_older) if (store := self._snapshots()) else None

    def snapshot_at(self, slot: Slot) -> Snapshot | None:
        """Return the snapshot of that very slot, if it can be read."""
        snapshot = self.snapshot(slot)
        return snapshot if snapshot and snapshot.slot == slot else None

    def held(self) -> tuple[Snapshot, ...]:
        """Return its snapshots, newest first, without reading their state."""
        return store.held if (store := self._snapshots()) else ()

    def _snapshots(self) -> SnapshotStore | None:
        return SnapshotStore(self.directory / DIRECTORY_NAME, self.identity.cluster) if self.has_run else None

    def misread(self, version: str, ignored: Sequence[str]) -> KeptMisread:
        """Return what it knows against the snapshots of a version."""
        return KeptMisread(self.directory / misread.FILE_NAME, version, ignored)

    def answers(self, noise: Iterable[str]) -> KeptLedger | None:
        """Return its record of answers, if it can start with that. Raises OSError."""
        return answers_directory.kept_answers(self.directory / answers_directory.DIRECTORY_NAME, noise)

    def entries(self, after: Slot) -> list[Delivered]:
        """Return the log after a slot, with the last votes: the disk hears late that they are chosen.

        Raises LogTrimmed if it starts later than that.
        """
        return [*self._entries(after)]

    def log_digest(self, until: Slot) -> bytes:
        """Return the digest of the log up to a slot, or to its end if that comes first; nothing if it is not known."""
        snapshot = self.snapshot(until)
        start, digest = (snapshot.slot, snapshot.manifest.facts.log_digest) if snapshot else (0, EMPTY_LOG)
        if start < self.log_start():
            return b""
        batches = (entry.batch for entry in self._entries(start) if entry.point <= until)
        return functools.reduce(extend_log_digest, batches, digest)

    def _entries(self, after: Slot) -> Iterator[Delivered]:
        with self._store() as store:
            recovered = store.recover()
            history = History(store, recovered.base, recovered.chosen)
            while vote := recovered.votes.get(history.last + 1):
                history.append(history.last + 1, vote.batch, recovered.chosen)
            while part := history.entries(after):
                yield from part
                after = part[-1].point

    def needs_other_driver(self, driver: str, *, drops_log: bool) -> str | None:
        """Return by which driver its state was taken, if that is another one and can't be done without.

        A copy begins with its newest snapshot; with driver "none" it does so with the log, if that stays whole.
        """
        held = self.held()
        taken = held[0].manifest.driver if held else driver
        return None if taken == driver or (driver == "none" and not (drops_log or self.log_start())) else taken

    def log_start(self) -> Slot:
        """Return the slot up to which its log is cut."""
        with self._store() as store:
            return store.recover().base.slot

    def can_be_checked(self) -> bool:
        """Say whether it has a sound log up to its newest snapshot, and the state with which that log starts."""
        with self._store() as store:
            log, end = store.recover(), self.held()[0].manifest.facts.base
            is_whole = not store.damaged and all(at in log.votes for at in range(log.chosen + 1, end.slot + 1))
        return is_whole and self.log_leads_to(end) and bool(not log.base.slot or self.snapshot_at(log.base.slot))

    def starts_after(self, slot: Slot) -> bool:
        """Say whether its log is known to be cut further than that."""
        with contextlib.suppress(StorageBroken):  # its sidecar names the damage
            return self.log_start() > slot
        return False

    def has_old_conversion(self, version: str) -> bool:
        """Say whether the newest snapshot is neither of `version`, nor of the one at whose snapshot the log starts."""
        with contextlib.suppress(StorageBroken):  # its sidecar says so, and must not keep the others from starting
            held = self.held()
            others = {one.slot for one in held if one.manifest.version != held[0].manifest.version}
            return bool(others) and held[0].manifest.version != version and self.log_start() in others
        return False

    def log_leads_to(self, base: Base) -> bool:
        """Say whether the log holds that slot as it was chosen. If not, later votes may be of another history."""
        with self._store() as store:
            recovered = store.recover()
        vote = recovered.votes.get(base.slot)
        return vote.ballot == base.ballot if vote else recovered.base.slot < base.slot <= recovered.chosen

    def keep_only_snapshot_of(self, source: Stopped) -> None:
        """Begin with the newest snapshot of `source`: copies that had parted would stay so, with no log to tell.

        The source loses its others too. It would fall back on one of the same slot, which may lack state.
        What is here goes only once that is on the disk: if this is broken off, the next start has to find a snapshot.
        """
        if snapshot := source.snapshot(or_older=False):
            taken = self.add_snapshot(snapshot)
            for needless in set(taken.parent.iterdir()) - {taken}:
                needless.unlink()
            fsync_path(taken.parent)

    def add_snapshot(self, snapshot: Snapshot) -> Path:
        """Have any replica's snapshot here, durably, and return its path."""
        place = self.directory / DIRECTORY_NAME
        draft, taken = place / f"0{NEW}", place / snapshot.path.name
        if taken == snapshot.path:
            return taken
        shutil.copyfile(snapshot.path, draft)
        fsync_path(draft)
        draft.replace(taken)
        fsync_path(place)
        return taken

    def snapshots_after(self, start: Snapshot | None, version: str | None) -> list[Path]:
        """Return all that are later, or those of a `version`."""
        later = (one for one in self.held() if start is None or one.slot > start.slot)
        return [one.path for one in later if version in (None, one.manifest.version)]

    def go_back_to(self, start: Snapshot | None, version: str | None) -> None:
        """Have `start` here. Put aside any other of that slot, which no drill may have tried, and `snapshots_after`."""
        needless = self.snapshots_after(start, version)
        if start:
            taken = self.add_snapshot(start)
            needless += [one.path for one in self.held() if one.slot == start.slot and one.path != taken]
        retire(needless)

    def drop_log(self) -> None:
        """Drop what the newest snapshot stands for, so that nobody can execute it."""
        snapshot = self.snapshot(or_older=False)
        if snapshot is None:
            return
        facts = snapshot.manifest.facts
        with self._store() as store:
            recovered = store.recover()
            jumps = facts.base.slot > recovered.chosen
            chosen = max(facts.base.slot, recovered.chosen)
            is_newer = recovered.membership is None or facts.membership.version > recovered.membership.version
            membership = facts.membership if jumps and is_newer else None  # or it would undo a rescue
            store.commit([Persist(1, recovered.promised, (), chosen, membership, facts.base)])

    @contextlib.contextmanager
    def _store(self) -> Iterator[LmdbStore]:
        store = LmdbStore(self.directory, self.identity, claimed_mode(self.directory), verify_once)
        try:
            yield store
        finally:
            store.close()


def unused(directory: Path, stem: str) -> Path:
    """Return the next of `stem-1`, `stem-2` and so on. No gap is filled, for the highest is taken for the latest."""
    endings = (path.name.removeprefix(f"{stem}-") for path in matching(directory, f"{stem}-*"))
    return directory / f"{stem}-{max(map(int, filter(str.isdecimal, endings)), default=0) + 1}"


def drop_place(home: Path, old_project: Path, *, contract: bool) -> str:
    """Have a replica's service run the new code. A `contract` service would go on in its old place.

    If it has written there, all of its state is moved aside, and a warning is returned. Or its index would stand for
    files that are gone.
    """
    place = home / "place"
    if not contract and exists(home / "app"):  # the next run may be in `contract`, before this one has emptied it
        mark_for_rebuild(home)
        remove_tree(home / "app")
    if not (contract and exists(place) and (strays := Place(place, old_project).strays())):
        discard_tree(place)
        return ""
    kept = _put_state_aside(home)
    return f"the service wrote {strays[0]} to its working directory, so it is rebuilt; its directories are in {kept}"


def start_anew(replicas: Sequence[Stopped], *, contract: bool) -> list[str]:
    """Put aside what the last version has made before any write, and return warnings. Raises StorageBroken, OSError.

    The log is not cut, so a newcomer starts with the new version's initial state. All others have to do the same.
    """
    kept = ["snapshots.unused"] if go_by_log(replicas) else []
    homes = [replica.directory.parent for replica in startable(replicas) if contract]
    kept += [_put_state_aside(home).name for home in homes if Place(state_dir=home / "app").uses_state_dir()]
    outside = OUTSIDE_STAYS if contract else ""
    return [STARTS_ANEW % " and ".join(dict.fromkeys(kept)) + outside] if kept else []


def _put_state_aside(home: Path) -> Path:
    """Have a replica's service rebuilt, and return where its directories are kept."""
    kept = unused(home, "state")
    kept.mkdir()
    move_own_state(home, kept)
    return kept


def move_own_state(home: Path, to: Path) -> None:
    """Move the directories of a replica's service away, and have it rebuilt."""
    mark_for_rebuild(home)
    for own in filter(exists, (home / "app", home / "place")):  # the place last: it tells that this is to be done
        _move(own, to / own.name)
    fsync_path(home)


def _move(directory: Path, to: Path) -> None:
    try:
        directory.rename(to)
    except OSError as error:
        if error.errno != errno.EXDEV:  # each replica may have a disk of its own
            raise
        copy_tree(directory, to)
        sync_file_system(to)
        discard_tree(directory)


def mark_for_rebuild(home: Path) -> None:
    """Have a `contract` service not be believed. Raises StorageBroken.

    Its index may be in a database server, and outlast the files that are about to go.
    """
    answers = home / "data" / answers_directory.DIRECTORY_NAME
    try:
        for directory in (home, answers.parent, answers):
            directory.mkdir(mode=0o700, exist_ok=True)
            fsync_path(directory.parent)
        mark_stopped(answers, HALF_BUILT)
    except OSError as error:
        raise StorageBroken(f"can't be written: {error.strerror} - {answers}", "make room, and start again") from error


def keep_file_times(draft: Path, version: Version, known: Mapping[str, int]) -> dict[str, int]:
    """Give the files in a copy of the project the times that are `known` for their contents; return all their times.

    A checkout changes times, and no version. But an answer that sends a file has them in its ETag and Last-Modified, so
    a replay would differ from what was agreed. The last copy can't tell them: a backup of it may have new ones too.
    """
    times = {}
    for name, digest in version.files.items():
        file, key = draft / name, f"{digest} {name}"
        if is_file(file) and not is_symlink(file):
            times[key] = known.get(key, file.stat().st_mtime_ns)
            os.utime(file, ns=(times[key], times[key]))
    return times


def replace_project(project: Path, draft: Path, homes: Iterable[Path]) -> str:
    """Put a new copy of the project in the place of the last; name the files in hidden directories that differ.

    Hidden directories may have changed without a new version, and a `contract` service keeps its working directory. So
    one that it has not written to is made anew. Any other may hold its state, and is not touched.
    """
    touched = Place(draft, project).strays()
    hidden = (name for name in touched if exists(project) and "/." in f"/{os.path.dirname(name)}")
    changed = [name for name in hidden if _contents(project / name) != _contents(draft / name)]
    for place in (home / "place" for home in homes):
        if touched and exists(place) and not Place(place, project).strays():
            discard_tree(place)
    sync_file_system(draft)  # the next run's cross-check starts the service from it, also after a power cut
    discard_tree(project)
    draft.rename(project)
    fsync_path(project.parent)
    return as_text(_listed(changed))


def _contents(path: Path) -> Path | str | None:
    """Return what stands for a link or a file. Times don't count: a build writes the same files again."""
    if is_symlink(path):
        return path.readlink()
    return file_hash(path) if is_file(path) else None


def _listed(names: Sequence[str]) -> str:
    return ", ".join(names[:NAMES_MAX]) + (f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else "")


def mark_outvoted(ledgers: Sequence[KeptLedger], replicas: int) -> None:
    """Keep those from starting whose log is contradicted by most of so many replicas.

    A sidecar finds that out too, but by then it may have taken the others' snapshot, or appended their log to its own.
    """
    for ledger in ledgers:
        if 2 * sum(map(ledger.contradicts, ledgers)) > replicas:
            outvoted(ledger.outvoted, f"most replicas have another log than this one, up to command {ledger.last}")


def newest_snapshot(replicas: Sequence[Stopped]) -> Snapshot | None:
    """Return the newest that any of them can read."""
    snapshots = (replica.snapshot() for replica in replicas)
    return max(filter(None, snapshots), key=lambda snapshot: snapshot.slot, default=None)


def leaves_state_out(replicas: Sequence[Stopped], version: str, ignored: Sequence[str]) -> bool:
    """Say whether any of them knows that of a version's snapshots."""
    return any(replica.misread(version, ignored).found for replica in replicas)


def go_by_log(replicas: Sequence[Stopped], version: str | None = None) -> bool:
    """Put aside the snapshots that every log can stand in for, or only those of a `version`. False if there are none.

    All get the snapshot at which the shortest log starts: if a replay goes by something that has changed, one that went
    further back would part from the others. Raises StorageBroken.
    """
    cuts = {replica: replica.log_start() for replica in startable(replicas)}
    cut = max(cuts.values(), default=0)
    start = _first_sound(sorted(cuts, key=lambda replica: -cuts[replica]), cut) if cut else None
    if (cut and start is None) or not any(replica.snapshots_after(start, version) for replica in cuts):
        return False
    try:
        for replica in cuts:
            replica.go_back_to(start, version)
    except OSError as error:
        raise StorageBroken(f"can't be put aside: {error.strerror} - {error.filename}", "make room") from error
    return True


def go_by_snapshot(replicas: Sequence[Stopped], ignored: Sequence[str]) -> tuple[Stopped, dict[Stopped, Difference]]:
    """Give all the newest snapshot that most have, and cut the logs there. Returns as `most_alike`.

    The log leads elsewhere, so a newcomer, or a copy with an older snapshot, would part from the others. Its owner
    comes last: if this is broken off, the next check finds the same there. Raises StorageBroken.
    """
    present = startable(replicas)
    try:
        source, parted = most_alike(newest_holders(present), ignored)
        base = source.held()[0].manifest.facts.base
        for replica in sorted(present, key=lambda replica: replica == source):
            if replica.log_start() <= base.slot:
                replica.keep_only_snapshot_of(source)
            if replica.log_leads_to(base):  # any other learns from its peers that the log starts there
                replica.drop_log()
    except OSError as error:
        raise _not_shared(error) from error
    return source, parted


def startable(replicas: Sequence[Stopped]) -> list[Stopped]:
    """Return those that will start. One with another log stays as it is: it may hold the only trace of some writes."""
    return [replica for replica in replicas if replica.has_run and not replica.is_outvoted]


def _not_shared(error: OSError) -> StorageBroken:
    what = f"the replicas can't be given the same snapshot: {error.strerror} - {error.filename}"
    return StorageBroken(what, "make room, and start again")


def newest_holders(replicas: Sequence[Stopped]) -> list[Stopped]:
    """Return those that can read a snapshot at the highest index that any can."""
    indices = {replica: own.index for replica in replicas if (own := replica.snapshot())}
    return [replica for replica, index in indices.items() if index == max(indices.values())]


def _first_sound(replicas: Sequence[Stopped], first: Slot) -> Snapshot | None:
    """Return the oldest snapshot from that slot on that any of them can read; of several, the first replica's."""
    for slot in sorted({one.slot for replica in replicas for one in replica.held() if one.slot >= first}):
        for replica in replicas:
            if snapshot := replica.snapshot_at(slot):
                return snapshot
    return None


def share_agreed_snapshot(replicas: Sequence[Stopped], ignored: Sequence[str]) -> None:
    """Have another version execute the same part of the log at all replicas, where that is safe. Raises StorageBroken.

    It may answer alike and store something else. Each copy would then hold another mix of old and new. But a snapshot
    that only one copy vouches for is not handed on: if that copy has parted, all would, and no drill could tell.
    All have to doubt the same snapshots too, also one that was down when a drill failed.
    """
    present = startable(replicas)
    try:
        misread.merge([replica.directory / misread.FILE_NAME for replica in present])
        agreed = _agreed_snapshot(replicas, ignored)
        for replica in present:
            if agreed and ((own := replica.snapshot()) is None or own.slot < agreed.slot):
                replica.add_snapshot(agreed)
    except OSError as error:
        raise _not_shared(error) from error


def _agreed_snapshot(replicas: Sequence[Stopped], ignored: Sequence[str]) -> Snapshot | None:
    """Return the newest snapshot if most replicas have an equal one, as after an end in good order."""
    if not (holders := newest_holders(startable(replicas))):
        return None
    source, parted = most_alike(holders, ignored)
    return source.snapshot() if 2 * (len(holders) - len(parted)) > len(replicas) else None


def most_alike(replicas: Sequence[Stopped], ignored: Sequence[str]) -> tuple[Stopped, dict[Stopped, Difference]]:
    """Return the replica whose newest snapshot equals most of the others', and where those of the rest differ."""
    differing: dict[Stopped, dict[Stopped, Difference]] = {replica: {} for replica in replicas}
    held = [(replica, snapshot) for replica in replicas if (snapshot := replica.snapshot())]
    for (one, ours), (other, theirs) in itertools.combinations(held, 2):
        room = one.directory / "comparing"
        empty_directory(room)
        try:
            if (difference := first_difference(ours, theirs, room, ignored)) is not None:
                differing[one][other] = differing[other][one] = difference
        finally:
            remove_tree(room)  # it may be what has filled the disk
    # A log may start at the latest of equal ones. Where all differ, the largest is the least likely to be emptied.
    ranks = {replica: (snapshot.slot, snapshot.service_size) for replica, snapshot in held}
    return max(differing.items(), key=lambda item: (-len(item[1]), ranks.get(item[0], ())))


def overwritten(source: Stopped, parted: Mapping[Stopped, Difference], kept: Path) -> list[str]:
    """Return a warning for each copy that loses its own state. Most may be wrong, if one has handed its snapshot on."""
    warning = "{} differed from {} in {}, and gets its state: check that; its own is in {}"
    return [warning.format(one.name, source.name, where, kept / one.name) for one, where in parted.items()]


def are_worth_comparing(replicas: Sequence[Stopped]) -> bool:
    """Say whether an ordinary start compares the newest snapshots of these."""
    sizes = [replica.held()[0].service_size for replica in replicas]
    return max(sizes) <= COMPARED_BYTES_MAX or max(sizes) > min(sizes) * SIZE_RATIO_MAX


class Comparison(NamedTuple):
    """What the last snapshots at one index show."""

    source: Stopped
    """Most have what this one has."""
    parted: dict[Stopped, Difference]
    has_majority: bool
    """More than half of all replicas have that."""


def where_parted(replicas: Sequence[Stopped], ignored: Sequence[str]) -> Comparison | None:
    """Compare the copies' last snapshots; None if none is seen to differ. Raises OSError, OutliveError.

    A drill would find that too, but a service with few writes may not have one for months.
    """
    newest = {one: held[0] for one in replicas if (held := one.held())}
    if not newest:
        return None
    last = max((own.index, own.manifest.version) for own in newest.values())
    alike = (one for one, own in newest.items() if (own.index, own.manifest.version) == last)
    holders = [one for one in alike if (sound := one.snapshot()) and sound.hash == newest[one].hash]
    if len(holders) < 2 or not are_worth_comparing(holders):
        return None
    source, parted = most_alike(holders, ignored)
    return Comparison(source, parted, 2 * (len(holders) - len(parted)) > len(replicas)) if parted else None


def requests_at_stake(replicas: Sequence[Stopped], at: Sequence[Stopped] = ()) -> int:
    """Count the requests that some replica, or one of `at`, would execute again: its snapshot lacks them."""
    snapshots = [replica.snapshot() for replica in at or replicas]
    stood_for = min(snapshot.index if snapshot else 0 for snapshot in snapshots)
    return max(replica.last_request() for replica in replicas) - stood_for
