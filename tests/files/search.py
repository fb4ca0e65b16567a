"""A search for schedules that break a promise of replication by files, in the model of its rules.

    python -m tests.files.search                  all rules kept, then each of BREAKS broken in turn
    python -m tests.files.search RULE [SECONDS]   one of them ("none": all rules kept), with its schedule

Random schedules run, and what breaks is cut down to the steps that it takes.
"""

import random
import sys
import time
from collections.abc import Iterable, Iterator
from typing import Any

from tests.files.model import AT_A_GATE, BREAKS, HARMLESS, SILENT, Broken, Step, World

WORK = {
    "choose": 10.0,
    "apply": 25,
    "start_service": 4,
    "request": 6,
    "run": 6,
    "write_answer": 6,
    "note": 5,
    "look": 5,
    "propose": 5,
    "release": 8,
}
TROUBLE = {
    "propose_lead": 0.4,
    "depose": 2,
    "lose": 1,
    "propose_again": 2,
    "ghost": 2,
    "background_write": 1,
    "lock_file": 1,
    "fsync": 2,
    "trim": 1,
    "kill_service": 0.5,
    "kill_sidecar": 0.15,
    "power_cut": 0.15,
    "lose_machine": 0.1,
    "copy_image": 2,
}
NEXT = {
    "request": "run",
    "run": "write_answer",
    "write_answer": "note",
    "background_write": "note",
    "lock_file": "note",
    "note": "look",
    "look": "propose",
    "propose": "choose",
    "propose_lead": "choose",
    "choose": "apply",
    "apply": "release",
}
BEGIN: list[Step] = [
    ("propose_lead", 0),
    ("choose", 0, 0),
    ("apply", 0),
    ("start_service", 0),
    ("choose", 0, 0),
    ("apply", 0),
    ("start_service", 0),
    ("apply", 1),
    ("apply", 1),
    ("apply", 2),
    ("apply", 2),
]


def steps(draw: random.Random, world: World, length: int) -> Iterator[Step]:
    """Yield the steps of a random schedule, with its own mix of troubles and its own will to finish what it began."""
    odds = WORK | {event: weight * draw.choice((0, 0.3, 1, 3)) for event, weight in TROUBLE.items()}
    flow, reads = draw.choice((0, 0.6, 0.9)), draw.choice((0.2, 0.5, 0.9))
    event, number, slow, slowness = "", 0, 0, 0.0
    yield from BEGIN * draw.randrange(2)
    for place, other in enumerate(draw.choices(list(odds), list(odds.values()), k=length)):
        if not place % 200:
            slow, slowness = draw.randrange(3), draw.choice((0, 0.5, 1))
        gates = [replica.number for replica in world.replicas if replica.gate]
        if event in NEXT and draw.random() < flow:
            event = NEXT[event]
        else:
            event, number = other, draw.choice(gates if gates and other in AT_A_GATE else [0, 1, 2])
        if (not gates and event in AT_A_GATE) or (gates == [slow] and slowness == 1 and not place % 5):
            event = "start_service" if place % 4 or world.pending else "propose_lead"  # somebody has to lead
            number = (slow + draw.choice((1, 2))) % 3
        reign = world.replicas[number].image.reign
        if event == "start_service" and reign.began:
            number = reign.replica
        if number != slow or event not in ("apply", "depose") or draw.random() >= slowness:
            yield event, number, *_more(draw, world, event, place, reads)
    yield "recover", 0, *draw.sample((0, 1, 2), 2)


def _more(draw: random.Random, world: World, event: str, place: int, reads: float) -> Iterable[Any]:
    """Return what an event needs beside its replica."""
    if event in ("choose", "lose"):
        return (draw.choice((0, max(0, len(world.pending) - 1))),)
    if event in ("run", "release"):
        return (draw.randrange(2),)
    if event == "request":
        return (f"r{place}" if draw.random() < reads else draw.choice("wwc") + str(draw.randrange(9)),)
    return ()


def play(world: World, schedule: Iterable[Step]) -> tuple[list[Step], str]:
    """Return the steps that could be done, and what broke, if anything did."""
    done = []
    try:
        for step in schedule:
            done.append(step)
            if not world.do(step):
                done.pop()
    except Broken as error:
        return done, str(error)
    return done, ""


def shorten(trace: list[Step], why: str, broken: str) -> tuple[list[Step], str]:
    """Leave out steps, many at a time first, as long as something still breaks."""
    size = len(trace) // 2
    while size:
        place, before = 0, len(trace)
        while place < len(trace):
            done, broke = play(World(broken), trace[:place] + trace[place + size :])
            if broke and (broke != SILENT or why == SILENT):
                trace, why = done, broke
            else:
                place += size
        size = size if size == 1 and len(trace) < before else size // 2
    return trace, why


def search(broken: str, seconds: float, seed: int = 1) -> tuple[int, list[Step], str]:
    """Return how many schedules were tried, and the first that breaks a promise, cut down, with the promise."""
    draw, runs, end = random.Random(seed), 0, time.monotonic() + seconds
    silent: list[Step] = []
    while time.monotonic() < end:
        world = World(broken)
        runs += 1
        trace, why = play(world, steps(draw, world, draw.choice((150, 400, 1000))))
        if why and why != SILENT:
            return runs, *shorten(trace, why, broken)
        silent = silent or (trace if why else [])
    return (runs, *shorten(silent, SILENT, broken)) if silent else (runs, [], "")


def say(text: str) -> None:
    sys.stdout.write(text + "\n")


def main() -> int:
    """Be the command line; returns 1 if all rules were kept and something broke, or the other way round."""
    failed = False
    for broken in sys.argv[1:2] or ["none", *BREAKS]:
        runs, trace, why = search(broken, float(sys.argv[2]) if len(sys.argv) > 2 else 30)
        say(f"{broken}: {BREAKS.get(broken, 'all rules kept')}\n  {runs} schedules: {why or 'nothing broke'}")
        if trace and len(sys.argv) > 1:
            say("\n".join("    " + " ".join(map(str, step)) for step in trace))
        failed |= bool(trace) == (broken == "none" or broken in HARMLESS)
    return int(failed)


if __name__ == "__main__":
    sys.exit(main())
