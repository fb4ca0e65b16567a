"""The read-back: a service that was given a snapshot has to give the same state out again, before it serves.

A drill tries one snapshot in twelve, and a copy that restarts takes the newest. Without this check a restore that
forgets a field, or a start that changes a row, would cost that copy acknowledged writes. After a restart of all copies
nobody could tell any more.

Equal bytes settle it. Other bytes may still mean the same, and the process of a drill judges that (see `stand_in`).
"""

from __future__ import annotations

import asyncio
import os
from pathlib import Path

from outlive import limits
from outlive.durable import remove_tree
from outlive.errors import OutliveError
from outlive.replica.drill import WORK, Stage
from outlive.replica.drivers import StateDriver
from outlive.replica.stand_in import Report, take_state
from outlive.storage.snapshots import Snapshot, SnapshotStore

GIVEN_BACK = "given-back"
"""A directory beside the snapshot, with what the service gave out."""


async def read_back(driver: StateDriver, stage: Stage, snapshot: Snapshot) -> str:
    """Say why the service that has just started may not hold the snapshot's state; empty if it does."""
    try:
        report = await _compare(driver, stage, snapshot)
    except TimeoutError:
        return f"it takes more than {limits.READ_BACK_SECONDS_MAX:g} s to compare the states"
    except (OutliveError, OSError) as error:
        return f"its state can't be read back: {error}"
    finally:
        await asyncio.to_thread(remove_tree, stage.home)
    return report.why if report.result == "failed" else ""


async def _compare(driver: StateDriver, stage: Stage, snapshot: Snapshot) -> Report:
    back = await asyncio.to_thread(_take, driver, stage.home / WORK, snapshot)
    if back.manifest.service == snapshot.manifest.service:
        return Report("passed")
    async with asyncio.timeout(limits.READ_BACK_SECONDS_MAX):
        return await stage.perform()


def _take(driver: StateDriver, work: Path, snapshot: Snapshot) -> Snapshot:
    remove_tree(work)
    store = SnapshotStore(work / GIVEN_BACK, snapshot.manifest.cluster)
    os.link(snapshot.path, work / snapshot.path.name)
    return take_state(driver, store, snapshot)
