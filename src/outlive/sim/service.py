"""The service behind each replica: a list of numbers that speaks HTTP/1.1, as badly as real services do.

It executes what it is sent when the answer is due, and one request of a connection after the other. A write bears a
number and says in its query what its handler does with it, the same at every copy; what else goes wrong is the fault of
one copy alone, and drawn when it happens.
"""

import asyncio
import enum
import random
from collections.abc import Callable
from typing import Any, NamedTuple

import msgspec

from outlive.sim.clock import TICK, UNITS_PER_SECOND, Clock, Transcript
from outlive.sim.invariants import Invariants, next_digest
from outlive.sim.loop import Loop, Process
from outlive.sim.swarm import Fault, Faults
from outlive.types import Call, Index, ReplicaId

CALL_UNITS_MAX = 30
"""A call usually takes up to 1.5 ms."""
SLOW_TICKS_MAX = 40
WARM_UP_TICKS_MAX = 10
TIMER_TICKS_MAX = 10
STRICT_EVERY = 20
"""A strict version refuses the writes whose numbers are multiples of this."""
CLOSING_UNITS_MAX = 20
"""The other end learns within 1 ms that a connection was closed."""


class Handler(enum.StrEnum):
    """What the service's code does with a write, at every copy. One that fails changes nothing, as README asks."""

    WRITES = "writes"
    """Appends the write's number, and answers how many there are."""
    RAISES = "raises"
    """Fails, and is answered with 500."""
    CUTS_OFF = "cuts-off"
    """Closes the connection without an answer."""
    ENDS = "ends"
    """Ends the process."""
    HANGS = "hangs"
    """Never answers."""
    GUESSES = "guesses"
    """Answers something drawn by chance."""
    ENDS_LATER = "ends-later"
    """Answers, and sets a timer that ends the process."""


FAULTS = {
    Handler.RAISES: Fault.RAISES,
    Handler.CUTS_OFF: Fault.CUTS_OFF,
    Handler.ENDS: Fault.POISON,
    Handler.HANGS: Fault.HANGS,
    Handler.GUESSES: Fault.CHANCE,
    Handler.ENDS_LATER: Fault.ENDS_LATER,
}
"""The faults that lie in the service's code, and so in a write."""

Answer = tuple[int, bytes]
"""Status and body."""


class State(msgspec.Struct, array_like=True):
    """All that the service knows."""

    index: Index = 0
    """Of the last command, unless a replay may leave that out."""
    executed: list[int] = []
    """The numbers of all writes, in order."""
    digest: bytes = b""
    """Of the same."""
    timers: int = 0
    """How many writes have set one. Later answers show it, so they change when such a write is undone."""

    def write(self, number: int) -> int:
        """Execute a write, and return how many there were."""
        self.executed.append(number)
        self.digest = next_digest(self.digest, number)
        return len(self.executed)


def write_call(number: int, handler: Handler) -> Call:
    """Return a client's numbered write."""
    body = b"%d" % number
    head = b"POST /?%b HTTP/1.1\r\nHost: service\r\nContent-Length: %d\r\n"
    return Call(b"POST", head % (handler.encode(), len(body)), body)


READ = Call(b"GET", b"GET / HTTP/1.1\r\nHost: service\r\n", b"")
"""A client's read: of the last command, and of the digest of all writes."""


class Code(msgspec.Struct):
    """The service as it is installed now. A process keeps the `wording` and `is_strict` that it was started with."""

    wording: int = 0
    """So many spaces follow the answer to a write."""
    is_strict: bool = False
    is_chance_mended: bool = False
    outage_until: int = 0


class Surroundings(NamedTuple):
    """What all programs of a world share."""

    clock: Clock
    rng: random.Random
    faults: Faults
    judge: Invariants
    transcript: Transcript
    code: Code


class Program(Process):
    """One life of the service's process, in `state`; `on_end` is told when it dies.

    One that has to warm up answers all with 503 for a while. It does worse only while `borne` says that the others can
    bear it: one that goes astray leaves out a write, and a call may be lost before or after it.
    """

    heeds_clients = True
    """It does not execute a call whose client is gone."""
    answers_late = False
    """There is a moment between what it does and its answer."""

    def __init__(
        self,
        me: ReplicaId,
        state: State,
        surroundings: Surroundings,
        on_end: Callable[[], None],
        borne: Callable[[], bool],
    ) -> None:
        super().__init__()
        self.state = state
        self.surroundings = surroundings
        self._me = me
        self._on_end = on_end
        self._conversations: list[Conversation] = []
        self.borne = borne
        self._wording, self.is_strict = surroundings.code.wording, surroundings.code.is_strict
        self.astray = False
        """It holds something else than the others."""
        warms_up = surroundings.faults.falls(Fault.WARM_UP)
        warm_up = surroundings.rng.randint(1, WARM_UP_TICKS_MAX * TICK) if warms_up else 0
        self._warm_at = surroundings.clock.now + warm_up

    def accept(self, loop: Loop, protocol: asyncio.BaseProtocol) -> Connection:
        """Let a client in."""
        connection = Connection(loop, protocol)
        connection.conversation = Conversation(self, connection)
        self._conversations.append(connection.conversation)
        return connection

    def kill(self) -> None:
        """End the process, and with it its connections."""
        if self.alive:
            super().kill()
            for conversation in tuple(self._conversations):
                conversation.hang_up()
            self._on_end()

    def forget(self, conversation: Conversation) -> None:
        """A connection has ended."""
        self._conversations.remove(conversation)

    def duration(self) -> int:
        """Draw how long a call takes, in units of virtual time."""
        world = self.surroundings
        if world.faults.strikes(Fault.SLOW_CALL):
            return world.rng.randint(TICK, SLOW_TICKS_MAX * TICK)
        return world.rng.randint(1, CALL_UNITS_MAX)

    def serve(self, request: Request) -> Answer | None:
        """Do what was asked for, and return status and body; None for no answer."""
        world, state = self.surroundings, self.state
        if world.clock.now < self._warm_at:
            world.faults.hit(Fault.WARM_UP)
            return 503, b"loading"
        if request.method != b"POST":  # a read, or the probe of an inquest
            return 200, b"%d %b" % (state.index, state.digest.hex().encode())
        if world.faults.rate(Fault.OUTAGE) and world.clock.now < world.code.outage_until:
            world.faults.hit(Fault.OUTAGE)
            return 507, b"no room"
        if self.is_strict and int(request.body) % STRICT_EVERY == 0:
            return 422, b"not valid"
        handler = Handler(request.target.partition(b"?")[2].decode())
        if handler is not Handler.ENDS_LATER:
            state.index = request.place
        answer = self._write(int(request.body), handler)
        world.judge.executed.add(int(request.body))
        world.transcript.mark(self._me, "executes", state.digest)
        return answer

    def _write(self, number: int, handler: Handler) -> Answer | None:
        world, state = self.surroundings, self.state
        if handler in FAULTS:
            world.faults.hit(FAULTS[handler])
        if handler is Handler.WRITES and world.faults.falls(Fault.ASTRAY) and self.borne():
            world.faults.hit(Fault.ASTRAY)
            self.astray = True
            return 200, b"%d" % len(state.executed)
        if handler is Handler.WRITES:
            return 200, b"%d%b%b" % (state.write(number), b" " * self._wording, b"\n" * state.timers)
        if handler is Handler.RAISES:
            return 500, b"Internal Server Error"
        if handler is Handler.GUESSES:
            return 201, b"mended" if world.code.is_chance_mended else b"%d" % world.rng.getrandbits(32)
        if handler is Handler.ENDS_LATER:
            state.timers += 1
            world.clock.after(world.rng.randint(TICK, TIMER_TICKS_MAX * TICK), lambda: self.happen(self.kill))
            return 202, b"accepted"
        if handler is Handler.ENDS:
            self.kill()
        elif handler is Handler.HANGS:
            self.stop()
        return None


class Request(NamedTuple):
    """What the service reads of a request."""

    method: bytes
    target: bytes
    place: Index
    """In the order; 0 for a read."""
    body: bytes


def cut(buffer: bytearray) -> Request | None:
    """Take the first whole request out of a buffer."""
    end = buffer.find(b"\r\n\r\n")
    if end < 0:
        return None
    line, _, fields = bytes(buffer[:end]).partition(b"\r\n")
    end += 4 + int(_field(fields, b"Content-Length") or 0)
    if len(buffer) < end:
        return None
    method, target, _ = line.split(b" ")
    body = bytes(buffer[end - int(_field(fields, b"Content-Length") or 0) : end])
    del buffer[:end]
    return Request(method, target, int(_field(fields, b"Outlive-Index") or 0), body)


def _field(fields: bytes, name: bytes) -> bytes:
    return (b"\r\n" + fields).partition(b"\r\n" + name + b": ")[2].partition(b"\r\n")[0]


class Conversation:
    """A connection as the service sees it."""

    def __init__(self, program: Program, connection: Connection) -> None:
        self.program = program
        self._connection = connection
        self._buffer = bytearray()
        self._busy = False
        self._open = True

    def receive(self, data: bytes) -> None:
        """Take what the client sends; what comes after the end is lost."""
        if self._open:
            self._buffer += data
            self._next()

    def _next(self) -> None:
        if not self._busy and (request := cut(self._buffer)) is not None:
            self._busy = True
            self.program.surroundings.clock.after(
                self.program.duration(), lambda: self.program.happen(lambda: self._serve(request))
            )

    def _serve(self, request: Request) -> None:
        if not self._open and self.program.heeds_clients:
            return
        faults = self.program.surroundings.faults
        lost = faults.falls(Fault.LOST_CALL) and self.program.borne()
        if lost:
            faults.hit(Fault.LOST_CALL)
        if lost and self.program.surroundings.rng.random() < 0.5:
            self.hang_up()
            return
        answer = self.program.serve(request)
        if self.program.stopped:
            return
        if answer is None or lost:
            self.hang_up()
            return
        if self.program.answers_late:
            program = self.program
            program.surroundings.clock.after(program.duration(), lambda: program.happen(lambda: self._answer(answer)))
        else:
            self._answer(answer)

    def _answer(self, answer: Answer) -> None:
        if not self._open:
            return
        faults = self.program.surroundings.faults
        self._busy = False
        told = faults.strikes(Fault.CLOSES)
        closing = b"Connection: close\r\n" if told else b""
        data = b"HTTP/1.1 %d \r\nServer: simulated\r\n%bContent-Length: %d\r\n\r\n%b"
        data %= (answer[0], closing, len(answer[1]), answer[1])
        broken = faults.strikes(Fault.BROKEN_ANSWER)
        self._connection.deliver(data[:-1] if broken else data)
        if told or broken or faults.strikes(Fault.CLOSES_SILENTLY):
            self.hang_up()
        else:
            self._next()

    def hang_up(self) -> None:
        """Close the connection; the other end learns of it a moment later."""
        if self._open:
            self.end()
            self._connection.lose(self.program.surroundings.rng.randint(1, CLOSING_UNITS_MAX))

    def end_with_client(self) -> None:
        """The client will send no more: close, unless the process is stopped."""
        if self._open:
            self.end()
            self._connection.lose(1)

    def end(self) -> None:
        """The client has closed, or so have we."""
        if self._open:
            self._open = False
            self.program.forget(self)


class Connection(asyncio.Transport):
    """The same connection as the client's transport."""

    conversation: Conversation

    def __init__(self, loop: Loop, protocol: asyncio.BaseProtocol) -> None:
        super().__init__()
        self._loop = loop
        self._protocol: Any = protocol
        self._closing = False
        protocol.connection_made(self)

    # --- what the client does ----------------------------------------------------------------------------------------

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send."""
        if not self._closing:
            self.conversation.receive(bytes(data))

    def write_eof(self) -> None:
        """Say that nothing more will come."""
        self.conversation.program.happen(self.conversation.end_with_client)

    def can_write_eof(self) -> bool:
        """Say that this can be said."""
        return True

    def is_closing(self) -> bool:
        """Say whether this end was closed, or knows that the other one was."""
        return self._closing

    def close(self) -> None:
        """Close this end; nothing is received any more."""
        if not self._closing:
            self._closing = True
            self.conversation.end()
            self._loop.call_soon(self._protocol.connection_lost, None)

    def abort(self) -> None:
        """Do the same: there is no buffer that could be written first."""
        self.close()

    def pause_reading(self) -> None:
        """Do nothing: answers are short."""

    def resume_reading(self) -> None:
        """Do nothing."""

    # --- what the service does ---------------------------------------------------------------------------------------

    def deliver(self, data: bytes) -> None:
        """Let the client receive something."""
        self._loop.happen(lambda: None if self._closing else self._protocol.data_received(data))

    def lose(self, delay: int) -> None:
        """Let the client learn that the service has closed, `delay` units from now."""
        self._loop.call_later(delay / UNITS_PER_SECOND, self.close)
