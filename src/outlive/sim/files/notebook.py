"""The service: a list of numbers in a file, which it has written before it answers.

Now and then it saves the list anew beside its other work, and gives the new file the name of the old one. It has a
file that comes and goes as locks do, so that its directory may look as it did before.
"""

from collections.abc import Callable
from pathlib import Path

from outlive.sim.clock import TICK
from outlive.sim.service import Answer, Program, Request, State, Surroundings
from outlive.types import ReplicaId

SAVE_TICKS_MAX = (40, 1000)
"""It writes its list anew after so long at most: often in some lives, hardly ever in others."""
LOCK_SHARE = 0.2


class Notebook(Program):
    """One life of its process, in the directory `work`."""

    heeds_clients = False
    answers_late = True

    def __init__(self, me: ReplicaId, work: Path, surroundings: Surroundings, on_end: Callable[[], None]) -> None:
        super().__init__(me, State(), surroundings, on_end, borne=lambda: True)
        self._list, self._lock = work / "list", work / "lock"
        if not self._list.exists():
            self._list.touch()
        self._entries = self._list.read_bytes().split()
        self._save_ticks_max = surroundings.rng.choice(SAVE_TICKS_MAX)
        self._save_later()

    def serve(self, request: Request) -> Answer:
        """Append a number, and answer how many there are; or answer all."""
        if request.method == b"GET":
            return 200, b" ".join(self._entries)
        if self.surroundings.rng.random() < LOCK_SHARE:
            self._turn_lock()
        self._entries.append(request.body)
        self.surroundings.judge.executed.add(int(request.body))
        with self._list.open("ab") as file:
            file.write(b"%b\n" % request.body)
        return 200, b"%d" % len(self._entries)

    def _save_later(self) -> None:
        pause = self.surroundings.rng.randint(1, self._save_ticks_max * TICK)
        self.surroundings.clock.after(pause, lambda: self.happen(self._save))

    def _save(self) -> None:
        draft = self._list.with_suffix(".new")
        draft.write_bytes(b"".join(b"%b\n" % entry for entry in self._entries))
        draft.replace(self._list)
        self._save_later()

    def _turn_lock(self) -> None:
        if not self._lock.exists():
            self._lock.touch()
        elif not self._lock.read_bytes():
            self._lock.write_bytes(b"mine")
        else:
            self._lock.unlink()
