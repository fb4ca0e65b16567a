"""The read-back: a service that was given a snapshot has to give the same state out again, before it serves.

A drill tries only a few of the snapshots, and a copy that restarts takes the newest. Without this check a restore that
forgets a field, or a start that changes a row, would cost that copy acknowledged writes. After a restart of all copies
nobody could tell any more.

Other bytes may still mean the same, which a process of its own finds out (see `difference`). And the same bytes may
hide a loss, so the service also has to answer some reads as before (see `samples`).

A new version may change the state on purpose. But each copy migrates by itself, so all have to come to the same.
"""

import asyncio
import os
import shlex
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import msgspec

from outlive import limits
from outlive.durable import remove_tree
from outlive.errors import OutliveError
from outlive.replica.difference import Difference
from outlive.replica.drill import WORKSPACE, Stage
from outlive.replica.drill_verdict import DrillReport, not_taken_back
from outlive.replica.drivers import PiecesReader, StateDriver
from outlive.replica.letters import MISSING_STATE
from outlive.replica.misread import KeptMisread, Misread
from outlive.replica.restore import Doubt
from outlive.replica.samples import ANSWER, NO_ANSWER, Samples
from outlive.replica.stand_in import StandIn, take_state
from outlive.storage.snapshot_file import Snapshot
from outlive.storage.snapshots import SnapshotStore

GIVEN_BACK = "given-back"
"""A directory beside the snapshot, with what the service gave out."""
OF_THIS_VERSION = "this snapshot, or another of the same version,"
NO_LOSS_SEEN = "no loss was seen in this one, but"
OF_THE_RUNNING_VERSION = "a snapshot of the version that runs"
MIGRATES_BY_CHANCE = (
    "two starts from the last version's snapshot differ in %s, so the copies would part (have the migration use neither"
    " chance nor a clock, and fill such values in by a write; only if that place holds no state, add"
    " --snapshot-ignore %s)"
)


class ReadBack(NamedTuple):
    """Checks the restores of one copy, whose service is of `version`."""

    driver: StateDriver
    samples: Samples
    stage: Stage
    version: str
    misread: KeptMisread

    async def check(self, snapshot: Snapshot, is_dying: Callable[[], bool]) -> Doubt | None:
        """Say why the service that has just started may not hold the snapshot's state."""
        self.samples.inherit(snapshot)
        try:
            same = await asyncio.to_thread(_has_same_bytes, self.driver, snapshot)
            report = DrillReport("passed") if same else await _compare(self.driver, self.stage, snapshot)
        except (OutliveError, OSError) as error:
            return Doubt(f"its state can't be read back: {error}", certain=False, unread=True)
        if report.result == "parted":
            return Doubt(report.why, certain=True, by_chance=True)
        if report.result != "passed" and is_dying():  # an empty new worker may have given that state
            return Doubt("it has ended while its state was read back", certain=False, unread=True)
        known = self.misread.against(snapshot.manifest.version)
        lacking = known is not None and known.version == snapshot.manifest.version
        if report.difference is not None and snapshot.manifest.version == self.version:
            return Doubt(report.why, certain=True, lacking=lacking)
        try:
            read = await self.samples.wrong_read(snapshot, is_dying)
        except OSError as error:
            return Doubt(f"its sample reads can't be sent: {error}", certain=False, lacking=lacking, unread=True)
        if report.result != "passed":  # a field that was added looks harmless, and may stand for what is lost
            why = f"a start from a snapshot changes {read}; {report.why}" if read else report.why
            return Doubt(why, certain=False, lacking=lacking)
        if read and read.at == NO_ANSWER:
            wrong = not_taken_back(msgspec.structs.replace(read, at=ANSWER))  # so its hint is that of a drill
            why = f"a sample read got no answer; unless somebody has ended the service, {wrong.why}"
            return Doubt(why, certain=False, lacking=lacking, unread=not lacking)
        if read:
            report = not_taken_back(read)
        report = self.note_and_review(report, snapshot)
        # This copy may still serve, for a read may only tell the date. But no log is cut from now on, at any replica.
        return None if report.result == "passed" else Doubt(report.why, certain=False, lacking=lacking)

    def note_missing_state(self, request: str) -> None:
        """Remember that a restore has changed the answer to a write. A later drill may pass by luck."""
        self.misread.learn(Misread(self.version, Difference(request, ANSWER, MISSING_STATE)))

    def note_and_review(self, report: DrillReport, snapshot: Snapshot) -> DrillReport:
        """Store a wrong read that a report on `snapshot` names, also for the peers. Nothing passes after that."""
        if report.difference is not None:
            self.misread.learn(Misread(snapshot.manifest.version, report.difference))
        found = self.misread.against(snapshot.manifest.version)
        if found is None or report.result != "passed":
            return report
        if found.version == snapshot.manifest.version:
            return not_taken_back(found.read, OF_THIS_VERSION)
        known = not_taken_back(found.read, OF_THE_RUNNING_VERSION)  # by its export, or by the restore that all share
        return msgspec.structs.replace(known, why=f"{NO_LOSS_SEEN} {known.why}")


async def check_migration(
    stand_in: StandIn, given: Snapshot, back: Snapshot, report: DrillReport, seconds: float
) -> DrillReport:
    """Return "parted" if a second start from `given` does not come to `back`; else the `report` on the first.

    That start has only so many `seconds`, since the living copy serves nobody meanwhile.
    """
    await asyncio.sleep(limits.CLOCK_STEP_SECONDS)
    try:
        async with asyncio.timeout(seconds):
            await asyncio.to_thread(stand_in.find_nothing)
            second = await stand_in.carry_on(given)
        place = stand_in.between(back, second.state)
    except (OutliveError, OSError) as error:
        why = str(error) or f"a second copy did not come up within {seconds:g} s"
        return msgspec.structs.replace(report, why=f"{report.why}; it is unknown if all copies do the same: {why}")
    return DrillReport("parted", MIGRATES_BY_CHANCE % (place.where, shlex.quote(place.pattern))) if place else report


class _Expected:
    """A sink that compares and keeps nothing, so that it works on a full disk."""

    def __init__(self, snapshot: Snapshot) -> None:
        self.rest = PiecesReader(snapshot.service())
        self.equal = True

    def write(self, data: bytes) -> None:
        self.equal = self.equal and self.rest.read(len(data)) == data


def _has_same_bytes(driver: StateDriver, snapshot: Snapshot) -> bool:
    expected = _Expected(snapshot)
    driver.capture(expected)
    return expected.equal and not expected.rest.read(1)


async def _compare(driver: StateDriver, stage: Stage, snapshot: Snapshot) -> DrillReport:
    try:
        await asyncio.to_thread(_lay_out, driver, stage.home / WORKSPACE, snapshot)
        return await stage.perform()
    finally:
        await asyncio.to_thread(remove_tree, stage.home)


def _lay_out(driver: StateDriver, work: Path, snapshot: Snapshot) -> None:
    remove_tree(work)
    store = SnapshotStore(work / GIVEN_BACK, snapshot.manifest.cluster)
    os.link(snapshot.path, work / snapshot.path.name)
    take_state(driver, store, snapshot)
