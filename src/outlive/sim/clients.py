"""Clients: each has one call outstanding, a numbered write or a read, and tries until it is answered.

A call that is refused, or not answered in time, is tried again at a replica drawn anew; a write keeps its number, which
is its Idempotency-Key. Such a key is good for as long as replicas remember it: past that the client is told so, and
never knows what came of its write. The first answer to each call goes to `Invariants`, which holds later calls to it.
"""

import random
from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from outlive.sim.clock import TICK, UNITS_PER_SECOND, Clock
from outlive.sim.invariants import Invariants
from outlive.sim.machine import Machine
from outlive.sim.service import FAULTS, READ, Handler, write_call
from outlive.sim.sidecar import Sidecar
from outlive.sim.swarm import Faults
from outlive.types import ReadMode, ReplicaId, Reply

REFUSED_TICKS_MAX = 10
"""Longest pause before a refused call is tried again."""

LEADER_SHARE = 0.5
"""How often a call goes to whoever believes to lead: the deposed, above all, must be asked."""

GONE = 409
"""The status by which a client learns that its key is no longer remembered."""


class Surroundings(NamedTuple):
    """What all clients of a world share."""

    clock: Clock
    rng: random.Random
    faults: Faults
    judge: Invariants
    numbers: Iterator[int]
    patience_ticks: int
    wave_ticks: int


class Client:
    """Makes one call after the other: a write for each True that `calls` yields, a read for each False."""

    def __init__(
        self,
        name: int,
        calls: Iterator[bool],
        machines: dict[ReplicaId, Machine],
        think_ticks: int,
        surroundings: Surroundings,
    ) -> None:
        self._name = name
        self._calls = calls
        self._machines = machines
        self._think = think_ticks * TICK
        self._clock, self._rng, self._faults, self._judge, self._numbers, patience, wave = surroundings
        self._patience, self._wave = patience * TICK, wave * TICK
        self._write = False
        self._number = 0
        self._handler = Handler.WRITES
        self._attempt = 0
        self._called = 0
        """When the call was made."""
        self._served = 0
        """How far clients had been served when the call was made."""
        self.waits = False
        """A call is outstanding."""
        self.reads_done = 0
        self.retries = 0

    def call(self) -> None:
        """Begin the next call, if there is one."""
        write = next(self._calls, None)
        if write is None:
            return
        self.waits = True
        self._write, self._number, self._called = write, next(self._numbers), self._clock.now
        self._served = self._judge.served
        if write:
            self._handler = next(
                (handler for handler, fault in FAULTS.items() if self._faults.falls(fault)), Handler.WRITES
            )
            self._judge.on_submitted(self._number)
        self._try()

    def hurry(self) -> None:
        """Make the calls that are left without a pause."""
        self._think, self._wave = 0, 1

    def _try(self) -> None:
        self._attempt += 1
        there = [machine for machine in self._machines.values() if not machine.gone]
        if not there:
            self._go_on()
            return
        self._clock.after(self._patience + TICK, partial(self._try_again, self._attempt))
        if not self._reach(self._pick(there)):
            self._pause()

    def _reach(self, machine: Machine) -> bool:
        """Make the call at a replica; False if nobody listens."""
        return machine.reach(partial(self._ask, partial(self._done, self._number, self._attempt)))

    def _ask(self, done: partial[None], sidecar: Sidecar) -> None:
        replica, deadline = sidecar.copy.desk, sidecar.loop.time() + self._patience / UNITS_PER_SECOND
        if self._write:
            key = b"%d" % self._number
            replica.submit(write_call(self._number, self._handler), key, key.rjust(16), deadline, done)
        else:
            replica.read(READ, ReadMode.LINEARIZABLE, 0, deadline, done)

    def _pick(self, there: list[Machine]) -> Machine:
        leaders = [machine for machine in there if machine.leads()] if self._rng.random() < LEADER_SHARE else []
        return self._rng.choice(leaders or there)

    def _done(self, number: int, attempt: int, reply: Reply) -> None:
        if number != self._number or not self.waits:
            return  # of a call that was answered to another attempt
        status, body = reply.outcome.status, reply.outcome.body
        if self._write and reply.index:
            if status != GONE:
                self._judge.on_written(number, reply.index, (status, body), self._served)
            self._go_on()
        elif not self._write and status == 200:
            index, *digest = body.split()
            self._judge.on_read(self._served, int(index), bytes.fromhex(b"".join(digest).decode()))
            self.reads_done += 1
            self._go_on()
        elif attempt == self._attempt:
            self._pause()

    def _pause(self) -> None:
        """Try again after a moment."""
        pause = self._rng.randint(TICK // 4, REFUSED_TICKS_MAX * TICK)
        self._clock.after(pause, partial(self._try_again, self._attempt))

    def _try_again(self, attempt: int) -> None:
        if self.waits and attempt == self._attempt:
            self.retries += 1
            self._try()

    def _go_on(self) -> None:
        self.waits = False
        pause = self._rng.randint(0, self._think)
        self._clock.after(pause + -(self._clock.now + pause) % self._wave, self.call)
