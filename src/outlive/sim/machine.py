"""One simulated machine: a disk that survives, and a replica that lives, is stopped, dies and lives again.

What the transport does for the real replica is done here: a connection has two ends, and either may refuse the other, a
replica that was removed, or whose disk is less than it is known to have been. One that is refused for good ends, and so
does one whose disk is damaged where no peer can help.
"""

import random
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from outlive.consensus.core import Core, Persist, Recovered
from outlive.errors import Broken, IdentityRefused
from outlive.sim.clock import TICK, UNITS_PER_SECOND, Clock, Transcript
from outlive.sim.developer import Developer
from outlive.sim.disk import Disk, Image
from outlive.sim.invariants import Invariants
from outlive.sim.network import Network
from outlive.sim.rules import RulesFactory
from outlive.sim.service import Program
from outlive.sim.service import Surroundings as ProgramSurroundings
from outlive.sim.sidecar import Sidecar
from outlive.sim.swarm import Fault, Faults, Swarm
from outlive.types import Membership, ReplicaId
from outlive.wire import Channel

EPOCH_MS = 1_700_000_000_000

CoreFactory = Callable[[ReplicaId, Membership, random.Random, Recovered], Core]
"""Builds a core: itself, the founding membership, its randomness, what its disk holds."""


class Machine:
    """Runs one replica, one life at a time, on one disk; `directory` is for what it keeps in files."""

    def __init__(self, me: ReplicaId, founding: Membership, disk: Disk, directory: Path, world: Surroundings) -> None:
        self.me = me
        self.founding = founding
        self.disk = disk
        self.directory = directory
        self.snapshots = directory / "snapshots"
        self.answers = directory / "answers"
        self.world = world
        self.drift = 0.0
        self.wall_offset_ms = 0
        self.sidecar: Sidecar | None = None
        self.gone = ""
        """Why it never starts again; empty as long as it may."""
        self.condemned = False
        """Its disk is no longer what it was, and nobody has noticed yet."""
        self.disturbs = False
        """It was removed and takes no notice, nor do the others' doors."""
        self.on_failure: Callable[[], None] = lambda: None
        """Told that the replica has ended by itself, and may start again."""
        self.on_fetch: Callable[[], None] = lambda: None
        """Told that a snapshot is being fetched."""
        self._life = 0
        self._looked_at: dict[ReplicaId, tuple[int, int, int]] = {}
        """When a peer was last let in."""
        self._lives: list[Sidecar] = []
        disk.on_apply = self._judge
        world.network.attach(me, self._receive)

    def _judge(self, persist: Persist) -> None:
        """Let a Persist be judged, unless this disk can't vouch for anything any more: then what is said will be."""
        if not self.condemned:
            self.world.judge.on_persist(self.me, persist)

    # --- life and death ----------------------------------------------------------------------------------------------

    def boot(self) -> None:
        """Start from what the disk holds."""
        assert self.sidecar is None, "one life at a time"
        if self.gone:
            return
        self._life += 1
        self.disk.open(self._life)
        self.world.transcript.note(self.me, "boots", self.disk.image.chosen)
        self.world.judge.on_boot(self.me, self.disk.image)
        self.sidecar = self.begin_life(self._life)
        self._lives.append(self.sidecar)

    def begin_life(self, life: int) -> Sidecar:
        """Start a replica."""
        return Sidecar(self, life)

    def crash(self) -> None:
        """Kill the replica: all but what the disk has is gone."""
        self.world.transcript.note(self.me, "crashes")
        if self.sidecar is not None:
            self.sidecar.kill()
        self.sidecar = None
        self.disk.crash()

    def lose_power(self) -> None:
        """Lose what no disk was told to keep, beside what `disk` and `Power` see to."""

    def retire(self, why: str) -> None:
        """End for good: this replica can't be itself any more."""
        self.world.transcript.note(self.me, "retires", why)
        if self.up:
            self.crash()
        self.gone = why

    def pause(self) -> None:
        """Stop the replica as SIGSTOP does; its service goes on."""
        if self.sidecar is not None:
            self.world.transcript.note(self.me, "pauses")
            self.sidecar.loop.stop()

    def resume(self) -> None:
        """Let the replica go on and find what it missed."""
        if self.sidecar is not None and self.paused:
            self.world.transcript.note(self.me, "resumes")
            self.sidecar.loop.go_on()

    def on_end(self, sidecar: Sidecar, error: Broken) -> None:
        """Take down why a replica has ended; a failed commit may have been a whim of the disk."""
        if sidecar is not self.sidecar:
            return
        self.world.transcript.note(self.me, "ends", error)
        if sidecar.serves and not isinstance(error, IdentityRefused):
            self.on_failure()
        else:
            self.retire(str(error))

    def bury(self) -> None:
        """Take apart all that ever lived here."""
        for sidecar in self._lives:
            sidecar.bury()

    def wall_ms(self) -> int:
        """Return what the clock on the wall says, in milliseconds."""
        return EPOCH_MS + self.world.clock.now * 1000 // UNITS_PER_SECOND + self.wall_offset_ms

    @property
    def intact(self) -> bool:
        """Whether all that was ever durable here still is, and the service holds what it should."""
        astray = self.program is not None and self.program.astray
        return not (self.gone or self.condemned or self.disk.image.damaged or astray)

    @property
    def membership(self) -> Membership:
        """The last that this disk tells of."""
        return self.disk.image.membership or self.founding

    @property
    def up(self) -> bool:
        """Whether a replica runs here."""
        return self.sidecar is not None

    @property
    def ready(self) -> bool:
        """Whether the replica serves clients."""
        return self.sidecar is not None and self.sidecar.serves and self.sidecar.ready

    @property
    def paused(self) -> bool:
        """Whether the replica is stopped."""
        return self.sidecar is not None and self.sidecar.loop.stopped

    @property
    def program(self) -> Program | None:
        """The service that runs here."""
        return None if self.sidecar is None else self.sidecar.child.program

    def leads(self) -> bool:
        """Say whether the replica believes that it leads."""
        return self.sidecar is not None and self.sidecar.core.leads

    def can_spare(self, voter: ReplicaId, membership: Membership) -> bool:
        """Say whether the replica knows that no agreed answer depends on that voter of the present `membership`.

        One that has not heard of the last change yet would count on a voter that is gone.
        """
        if self.sidecar is None or not self.sidecar.serves or self.sidecar.ordering.membership != membership:
            return False
        spare = self.sidecar.ordering.spare_voters()
        return spare is None or voter in spare

    def reach(self, happening: Callable[[Sidecar], None]) -> bool:
        """Let something happen to the replica, now or when it goes on. Returns False if nobody listens."""
        sidecar = self.sidecar
        if sidecar is None or not sidecar.serves:
            return False
        sidecar.loop.happen(lambda: happening(sidecar))
        return True

    # --- the door ----------------------------------------------------------------------------------------------------

    def _receive(self, sender: ReplicaId, channel: Channel, data: bytes) -> None:
        sidecar = self.sidecar
        if sidecar is not None and self._connects(self.world.machines[sender]):
            sidecar.loop.happen(lambda: sidecar.mesh.receive(sender, channel, data))

    def _connects(self, peer: Machine) -> bool:
        """Say whether both ends of a connection accept each other; whoever is refused for good ends.

        They look at each other once in a tick, and when either was started anew.
        """
        now = self.world.clock.now // TICK, self._life, peer._life
        if self._looked_at.get(peer.me) == now:
            return True
        for end, other in ((self, peer), (peer, self)):
            if not end.believes(other.me, other.disk.image):
                other.refuse("its disk is less than it was")
                return False
        self.disk.image.meet(peer.me, peer.disk.image)
        if not self._admits(peer):
            return False
        self._looked_at[peer.me] = now
        return True

    def believes(self, peer: ReplicaId, image: Image) -> bool:
        """Say whether a peer's disk is no less than it was known to be."""
        return self.disk.image.believes(peer, image)

    def _admits(self, peer: Machine) -> bool:
        """Say whether a peer is a member, or may be one that is not known here yet.

        A replica is sent away only on the word of a disk. It may be needed until then: it may be the last to know that
        its removal was chosen, and who else voted for that may forget it in a crash.
        """
        membership = self.membership
        if peer.me > membership.last_id or peer.me in membership.members:
            return True
        if peer.disturbs:
            self.world.faults.hit(Fault.DISTURBED)
            return True
        peer.refuse("it was removed")
        return False

    def refuse(self, why: str) -> None:
        """Learn that no peer will have anything to do with this replica any more."""
        sidecar = self.sidecar
        if sidecar is None:
            self.retire(why)
        else:
            sidecar.loop.happen(lambda: sidecar.mesh.on_refused(IdentityRefused(why)))


class Kit(NamedTuple):
    """What a world is built of. A planted bug takes the place of one part."""

    core: CoreFactory
    messages: Any
    """The union of the core's messages."""
    rules: RulesFactory
    machine: type[Machine] = Machine


class Surroundings(NamedTuple):
    """What all machines of a world share."""

    kit: Kit
    network: Network
    judge: Invariants
    transcript: Transcript
    clock: Clock
    faults: Faults
    swarm: Swarm
    program_surroundings: ProgramSurroundings
    developer: Developer
    machines: dict[ReplicaId, Machine]
    """All that ever were."""
