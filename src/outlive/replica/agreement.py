"""Answers by majority: which answers the copies agree on, and who differs.

Every copy tells the others the digest of each answer, in index order. An index is *agreed* once a majority of the
current voters told the same digest, and everything before it is agreed too. Answers, snapshots and reads of mode `read`
leave this replica only when each command that they rest on is agreed, and this copy gave the agreed answer.

    this copy gave another answer than the majority,    `on_wrong_answer`: it has to leave service and be rebuilt
    or than before, or executed what is set aside
    answers differ, and no voter who is here can make   `on_split`: this copy reports its answer, and `rulings`
    a majority any more, or none has for seconds        decides. A late answer may still be agreed
    earlier `voters` may have agreed otherwise          the same, after seconds

A command that failed with a 5xx at most copies may succeed in a replay. Such a copy is wrong, but it first executes on
to the end of what is agreed, without telling anybody. This *scan* finds more such commands for `omissions`, which saves
rebuilds. If the service hangs or ends in it, no command is blamed. `excuses` has the answers of which only the status
counts. The table "A copy that differs" in ARCHITECTURE.md has all cases. At first, skip what is for `contract` alone.

No second answer can be agreed, for two majorities share a copy, and only one answer of each copy counts. A rebuilt copy
is held to what it told before. Only after a wrong answer does it answer anew, once `Peer.hold_to` has dropped the old.
One whose ledger says UNKNOWN goes with the first answer that it hears. Majorities two changes of members apart need not
share a copy: see `voters`. Notes in the log may `excuse` an agreed answer, so that only its status counts. An
operator's may set its command aside, or give a success up as lost. The exception is a power cut: it may take a
ledger's last second, so that a copy votes twice (`may_have_forgotten`). Decision 0020 says why we accept that.
After a change of the ignored fields, a success that is not agreed counts only once the copy has given it again.

These indices say how far things are. Always confirmed <= agreed <= ledger.last.
`executed` is behind `agreed` in a replay, and ahead of it while the peers' answers are on their way.

    ledger.last   the last answer known here, this copy's own or an agreed one
    agreed        up to here each command has a majority's answer, or is set aside; it never goes back
    executed      the last command that the present service holds, by its snapshot or since, or has been spared
    confirmed     this copy gave the agreed answers up to here: min(agreed, executed), less if it differs
    may_leave     the same; where answers leave at once, `executed`, less if it differs. Reads go by this;
                  the answer to a write may also wait for a retrial or an operator (`Majority.may_answer`)

A message starts no later than what is not agreed yet. So it can be understood by itself, whichever others are lost,
repeated or late. What a copy answered after a wrong answer rests on that, and does not count once that is known.
"""

import asyncio
from collections.abc import Callable

import structlog

from outlive import limits
from outlive.errors import LogsDiffer, Misbehaviour
from outlive.replica.answers import (
    DIGEST_BYTES,
    NOT_EXECUTED,
    SAID_503,
    UNKNOWN,
    Ledger,
    WrongAnswer,
    any_server_error,
    completes,
    count_until_set_aside,
    excused,
    first_unheard_error,
    is_error,
    is_weakened,
    largest_side,
    matches,
    matching_count,
    of_other_requests,
    told_by_majority,
    without_fields,
)
from outlive.replica.excuses import Excuses
from outlive.replica.kept_ledger import KeptLedger
from outlive.replica.notes import FOR_EVER, NEVER, ReadLog
from outlive.replica.omissions import Omissions
from outlive.replica.other_log import outvoted
from outlive.replica.peers import CODEC, Answers, AskAnswers, Peer, PeerChannel, Peers, decoded, has_other_log
from outlive.replica.voters import Voters
from outlive.types import Index, ReplicaId

log = structlog.get_logger(room="replica")

FAILS_AGAIN = "a request fails here, and the other copies have forgotten whether it succeeded there"
OTHER_FIELDS = "a peer ignores other header fields, so none are compared while it is up"
UNCHECKED = "the service executes commands whose agreed answers are not known here, since no later snapshot suits it"


class Agreement:
    """Compares the answers of replica `me` with those of its peers.

    `now_ms` is the wall clock. Without `wait`, answers leave before they are compared.
    `Majority.__init__` sets the callbacks.
    """

    def __init__(
        self,
        me: ReplicaId,
        channel: PeerChannel,
        ahead: ReadLog,
        now_ms: Callable[[], int],
        ledger: KeptLedger,
        *,
        wait: bool = True,
    ) -> None:
        self.on_agreed: Callable[[], None] = lambda: None
        self.on_wrong_answer: Callable[[WrongAnswer], None] = lambda difference: None
        self.on_split: Callable[[Index], None] = lambda index: None
        self.reported: Callable[[Index], dict[ReplicaId, bytes]] = lambda index: {}
        """Returns the answers to which replicas have committed themselves in the log; some may be NEVER."""
        self.on_wrong_past: Callable[[Index], None] = lambda index: None
        """Is told of a wrong answer where no rebuild follows at once. A `contract` service would keep its effect."""
        self.on_failed_elsewhere: Callable[[Index], None] = lambda index: None
        """Is told of a command that has failed at peers, or may have, while this copy's answer is not known."""
        self.next_set_aside: Callable[[Index], Index] = lambda first: FOR_EVER
        """Returns the first command from there on that the log says not to execute."""
        self.in_contract_state = False
        """Set by `Recovery`. Such a service repeats no answer, so each one is written before the next command."""
        self.excuses = Excuses()
        self.omissions = Omissions()
        self.agreed = ledger.agreed_at_start
        """Everything up to here has an answer that a majority gave, or is set aside."""
        self.executed: Index = 0
        """The last command that the present service holds, or has been spared."""
        self._me = me
        self._channel = channel
        self._ahead = ahead
        self._now_ms = now_ms
        self._wait = wait
        self._loop = asyncio.get_running_loop()
        self.kind = ledger.kind
        """Tells which fields this copy's digests leave out."""
        self._ledger = ledger
        """Agreed digests up to `agreed`, this copy's own after that."""
        self.scanning: tuple[WrongAnswer, Index] | None = None
        """While a wrong copy executes on to find more to leave out: its first wrong answer, and where it stops."""
        self._differs_at: Index = 0
        """From this index on the service's answers do not count, and it is to be rebuilt; 0 if they all count."""
        self._failed_once: set[Index] = set()
        self._peers = Peers(me, self._loop.time)
        self.voters = Voters(me, ahead, ledger, self._peers)
        self._told: Index = 0
        """The last digest that all peers were told."""
        self._split: Index = 0
        """The last command to which copies told different answers, before any had a majority."""
        self._flushing: asyncio.Handle | None = None
        self._closed = False
        self._asked_at = self._synced_at = self._split_at = self._loop.time()
        self._beat()

    # --- this copy ---------------------------------------------------------------------------------------------------

    @property
    def confirmed(self) -> Index:
        """Up to here a majority gave the answers that this copy gave."""
        return min(self.agreed, self._not_refuted)

    @property
    def _not_refuted(self) -> Index:
        return min(self.executed, self._differs_at - 1) if self._differs_at else self.executed

    @property
    def differs(self) -> bool:
        """Whether the service, as it stands, has answered otherwise, or may hold a command that is set aside."""
        return bool(self._differs_at)

    @property
    def may_leave(self) -> Index:
        """The last command whose answer, and what a read saw of it, may be sent to a client."""
        return self.confirmed if self._wait else self._not_refuted

    @property
    def median_ms(self) -> int:
        """The median of the wall clocks that are heard: see `Peers.median_ms`."""
        return self._peers.median_ms(self._now_ms(), self._ahead.electorate.voters)

    def restart(self, index: Index) -> None:
        """The service stands at `index`, as a snapshot has it, and executes again what comes after."""
        self.executed, self._differs_at, self.scanning = index, 0, None
        self.omissions.restart(index)
        self.excuses.restart(index)
        if index > self.agreed:
            self._skip(index)  # no snapshot is kept before a majority stands behind it
        elif index < self._ledger.first - 1:
            log.warning(UNCHECKED, first=index + 1, last=self._ledger.first - 1, hint="compare it with a peer's state")
        self._step()

    def record(self, index: Index, digest: bytes, *, more: bool) -> None:
        """Take this copy's answer at the next index; `more` says that others follow at once, to be told with it.

        this copy      the ledger has                      what is done
        differs        anything                            nothing is told
        executed it    anything, but it is set aside       the copy is wrong
        passed it by   an answer that is not agreed        it was set aside since: cut there, then the next row
        anything       nothing, or what this `completes`   the answer is kept and told; `_adopt` compares it later
        anything       another answer                      the copy is wrong
        got a 5xx      UNKNOWN, in state `contract`        the copy is wrong the first time: see `_use_up_retry`
        anything       the same answer                     the file is brought up to date; it may leave once agreed
        """
        assert index == self.executed + 1, (index, self.executed)
        self.executed = index
        if self._differs_at:
            self._scan_for_more(index, digest)
            return  # what rests on a wrong answer is not told
        if digest != NOT_EXECUTED and self.next_set_aside(index) == index:
            self._found_wrong(WrongAnswer(index, digest, NOT_EXECUTED))  # it was at the service when that was decided
            return
        if digest == NOT_EXECUTED and index > self.agreed and self.has_answer(index):
            self._ledger.cut(index - 1)  # what followed is answered anew
        kept = self._ledger.get(index)
        if index > self._ledger.last or (index > self.agreed and completes(digest, kept)):
            self._ledger.put(index, digest)  # a new write takes this branch, unless the peers were quicker
            if self.in_contract_state:
                self._ledger.write(self.agreed)
            self._flush_soon(more=more)
        elif not matches(digest, kept):
            self._found_wrong(WrongAnswer(index, digest, kept))
        elif self.in_contract_state and self._use_up_retry(index, digest):
            self._found_wrong(WrongAnswer(index, digest, kept))  # a first 5xx, where the agreed answer is forgotten
        else:
            self._note_for_omissions(index, digest, kept)
            if not (self._closed or self._ledger.failure):  # a replay would try the whole file at each command
                self._ledger.write_agreed(self.agreed)  # if the peers were quicker, `AnswerDesk` answers right after

    def _use_up_retry(self, index: Index, digest: bytes) -> bool:
        """Count a 5xx at a command whose answer most copies have forgotten. Return True if it is the first one here.

        They have stored its index, and would remember a failure that they had heard of. So it may be this copy's alone,
        and this copy is rebuilt once. A second 5xx is believed.
        """
        forgotten = self._ledger.first <= index and self._ledger.get(index) == UNKNOWN
        if not (forgotten and any_server_error(digest)) or index in self.excuses:
            return False
        if index in self._failed_once:
            log.warning(FAILS_AGAIN, index=index, hint="see whether the copies are equal")
            return False
        self._failed_once.add(index)
        return True

    def withhold(self, index: Index) -> None:
        """Take the next answer in place of `record`, and tell nobody. This copy counts as differing from there on."""
        self.executed = index
        self.mark_as_differing(index)

    def mark_as_differing(self, index: Index) -> None:
        """Let none of this copy's answers from `index` on leave, nor any still to come: `record` ignores those."""
        self._differs_at = min(index, self.executed + 1, self._differs_at or index)

    def may_have_forgotten(self, index: Index) -> bool:
        """Say whether an earlier life of this copy may have answered a command, without anybody knowing what."""
        return index > self._ledger.last and not self.remembers(index)

    def has_answer(self, index: Index) -> bool:
        """Say whether the ledger tells that a command was executed."""
        return self._ledger.get(index) not in (NOT_EXECUTED, UNKNOWN)

    def was_not_executed(self, index: Index) -> bool:
        """Say whether the ledger tells so: see NOT_EXECUTED for the reasons."""
        return self._ledger.get(index) == NOT_EXECUTED

    def refuse_if_answered(self, index: Index) -> None:
        """Raise LogsDiffer if a majority has answered a command that reports set aside: one of them is untrue."""
        if self.excuses.last < index <= self.agreed and self.has_answer(index):
            what = f"most replicas have set command {index} aside, though a majority had answered it"
            raise outvoted(self._ledger.outvoted, what)

    def is_agreed_error(self, index: Index) -> bool:
        """Say whether a majority has refused a command, or failed at it."""
        return index <= self.agreed and is_error(self._ledger.get(index))

    def has_server_error(self, index: Index) -> bool:
        """Say whether the answer on record is a 5xx, which a copy that is given the command now may not repeat."""
        return any_server_error(self._ledger.get(index))

    def server_errors(self, first: Index, last: Index) -> dict[Index, int]:
        """Return the status of each command in between that most copies have answered with a 5xx."""
        return self._ledger.server_errors(first, min(last, self.agreed))

    def said_503(self, index: Index) -> bool:
        """Say whether it is known that the answer to a command was 503, or a drill has it count so."""
        return self._ledger.get(index) == SAID_503 or index in self.omissions.chosen_by_drill

    def excuse(self, first: Index, last: Index, *, lost: bool) -> None:
        """Hold copies only to the statuses from `first` to `last`, agreed now or later; if `lost`, only to failures."""
        self.excuses.add(first, last, lost=lost)
        first, last = max(first, self._ledger.first), min(last, self.agreed)
        if first <= last:
            self._ledger.put(first, excused(self._ledger.run(first, last), lost=lost))
            if self.next_set_aside(first) == first:  # by an operator; a peer that has not read it yet hears it so
                self._ledger.put(first, NOT_EXECUTED)

    def is_given_up(self, index: Index) -> bool:
        """Say whether a command may have succeeded, and an operator has let go of that answer."""
        is_held = self._ledger.first <= index <= self.agreed
        return is_held and index in self.excuses and self._ledger.get(index) == UNKNOWN

    def keep_failure(self, index: Index, digest: bytes) -> None:
        """Take a failure as the agreed answer in place of one that is given up: a retrial has confirmed it."""
        if self.is_given_up(index):
            self._ledger.put(index, excused(digest, lost=True))

    def failure_if_left_out(self, index: Index) -> bytes:
        """Return the digest on record of a command that a replay has to leave out; nothing if it is to be executed."""
        return self.omissions.failure_for(index, self._ledger.get(index))

    def given(self, index: Index) -> bytes:
        """Return the answer that this copy stands by, to a command that is not agreed; nothing if it gave none."""
        digest = self._ledger.run(index, index) if index > self.agreed else b""
        return UNKNOWN if is_weakened(digest) else digest

    @property
    def forgotten_until(self) -> Index | None:
        """Up to here this copy may have given answers of which it does not know; None while the end is not known."""
        return self._ledger.forgotten_until

    def remembers(self, index: Index) -> bool:
        """Say whether this copy knows if it has answered the command at `index`."""
        return self._ledger.forgotten_until is not None and index > self._ledger.forgotten_until

    def bound_forgotten(self, until: Index) -> None:
        """Learn that it knows of all answers it gave to commands after `until`."""
        self._ledger.bound_forgotten(until)

    def write_and_sync(self) -> bool:
        """Have the disk know all answers, and how far they are agreed; say whether it does."""
        self._ledger.write_and_sync(self.agreed)
        return not self._ledger.awaits_disk

    def close(self) -> None:
        """Be silent, and have all reach the disk."""
        self._closed = True
        self._ledger.close(self.agreed)

    # --- peers -------------------------------------------------------------------------------------------------------

    def is_peer_past(self, index: Index) -> bool:
        """Say whether a peer is past the command at `index`: it has answered it, or the command is set aside."""
        return index <= self.agreed or any(peer.told.last >= index for peer in self._peers.values())

    def is_known_to_finish(self, index: Index) -> bool:
        """As `is_peer_past`, but not if the ledger, or all peers, say 503: nobody may have looked at the command."""
        only_503 = index > self.agreed and {*self.peers_answers(index)} == {SAID_503}
        return self.is_peer_past(index) and not (only_503 or self.said_503(index))

    def awaits_answers(self, index: Index, voters: int) -> bool:
        """Say whether answers up to `index` are missing that peers may still tell. A `restart` there drops all."""
        return self.agreed < index and self._peers.may_tell(self.agreed + 1, voters)

    def gap_end(self) -> Index:
        """Return the last command whose agreed answer is missing here, and that no peer can tell; 0 if there is none.

        Those who are up have joined from a later snapshot, so this copy needs that too. Its own answers prove nothing.
        """
        return self._peers.gap_end(self.agreed + 1, self._channel.peers())

    def peers_answers(self, index: Index) -> list[bytes]:
        """Return what peers have told of a command that is not agreed, if they know their answer."""
        told = (peer.digests(index, index) for peer in self._peers.values())
        return [digest for digest in told if digest not in (b"", UNKNOWN)]

    def on_message(self, sender: ReplicaId, payload: bytes) -> None:
        """Take what a peer tells or asks."""
        if self._closed:
            return
        try:
            message = decoded(payload)
        except Misbehaviour as error:
            log.warning("message refused", sender=sender, why=str(error))
            return
        if isinstance(message, AskAnswers):
            self._tell((sender,), message.first)
        else:
            self._on_answers(sender, message)

    def _on_answers(self, sender: ReplicaId, message: Answers) -> None:
        same_kind = message.kind == self._ledger.kind
        if not (same_kind or self._peers.is_of_other_kind(sender)):
            log.warning(OTHER_FIELDS, peer=sender, hint="give all replicas the same `ignored_fields`")
        known, peer = self._peers.get(sender), Peer(message, self._loop.time(), same_kind=same_kind)
        self._peers[sender] = peer
        peer.has_other_log = has_other_log(message, self._ledger, self.agreed, known)
        if peer.has_other_log:
            self._ignore(peer)
        peer.hold_to(self._ledger, self.agreed, retries=self.in_contract_state)
        before = self.agreed
        self._step()
        has_just_asked = self._loop.time() - self._asked_at < limits.SWEEP_SECONDS
        if peer.can_tell(self.agreed + 1) and (self.agreed > before or not has_just_asked):
            self._asked_at = self._loop.time()
            self._channel.send((sender,), CODEC.encode(AskAnswers(self.agreed + 1)))

    def _ignore(self, peer: Peer) -> None:
        """Go on without a peer that has another log. Raises LogsDiffer if no majority may have the same as we."""
        peer.ignore_after(self.agreed)
        electorate = self._ahead.electorate
        others = {replica for replica, one in self._peers.items() if one.has_other_log}
        company = [voter for voter in electorate.voters if voter not in others and self._peers.is_here(voter)]
        if len(company) < electorate.majority:
            what = f"most replicas have another log than this one, up to command {self._ledger.last}"
            if len(others & {*electorate.voters}) >= electorate.majority:  # else one who is away may have ours
                raise outvoted(self._ledger.outvoted, what)
            raise LogsDiffer(what)

    def _tell(self, to: tuple[ReplicaId, ...], first: Index) -> Index:
        """Tell digests from `first` on, as many as a message holds; return the last."""
        self._ledger.write(self.agreed)
        first = max(min(first, self.agreed + 1), self._ledger.first)
        digests = self._ledger.run(first, min(first + limits.ANSWERS_TOLD_MAX - 1, self._ledger.may_tell(self.agreed)))
        before = self._ledger.run(max(first - limits.ANSWERS_OVERLAP, self._ledger.first), first - 1)
        oldest, on_disk = self._ledger.first, self._ledger.agreed_on_disk
        message = Answers(first, digests, self.agreed, oldest, self._now_ms(), self._ledger.kind, before, on_disk)
        self._channel.send(to, CODEC.encode(message))
        return first + len(digests) // DIGEST_BYTES - 1

    def _flush_soon(self, *, more: bool) -> None:
        if more and self._flushing is None:
            self._flushing = self._loop.call_later(limits.ANSWERS_DELAY_SECONDS, self._flush)
        elif not more:
            if self._flushing is not None:
                self._flushing.cancel()
            self._flushing = self._loop.call_soon(self._flush)

    def _flush(self) -> None:
        """Tell all what is not agreed yet, and what some who are a little behind may not know to be."""
        self._flushing = None
        if self._closed:
            return
        near = self.agreed - limits.ANSWERS_REPEATED_MAX
        behind = [peer.agreed for peer in self._peers.here() if peer.agreed >= near]
        self._told = self._tell(self._channel.peers(), min(behind, default=self.agreed) + 1)
        self._step()

    def _beat(self) -> None:
        """Tell it again now and then, for messages get lost; and peers set their clocks by it."""
        self._loop.call_later(limits.ANSWERS_BEAT_SECONDS, self._beat)
        self._flush_soon(more=False)
        if not self._closed and self._loop.time() - self._synced_at >= limits.ANSWERS_SYNC_SECONDS:
            self._synced_at = self._loop.time()
            self._ledger.write_agreed(self.agreed)
            self._loop.run_in_executor(None, self._ledger.sync, self.agreed)

    # --- what is agreed ----------------------------------------------------------------------------------------------

    def _step(self) -> None:
        before = self.confirmed
        while digests := self._next_agreed():
            self._adopt(digests)
            if self._told < self._ledger.last:  # that was more than a message holds
                self._flush_soon(more=True)
        if self.confirmed > before:
            self._ledger.write_agreed(self.agreed)  # what leaves may rest on this copy's own answers
            self.on_agreed()

    def _next_agreed(self) -> bytes:
        """Return agreed digests that follow what is agreed so far: by the log, by a peer's word, or by a count.

        `_skip`, at a start from a snapshot, is the only other way for `agreed` to grow.
        """
        first = self.agreed + 1
        end = self.next_set_aside(first)
        if end == first <= self._ahead.known:
            return NOT_EXECUTED  # whatever some copies answered before that was decided
        for peer in self._peers.values():
            if peer.agreed >= first and (digests := peer.digests(first, min(peer.agreed, end - 1))):
                return digests
        if first > self._ahead.known:
            return b""  # a change of members before it may not be known yet
        return self._count(first, min(self._ahead.known, end - 1))

    def _count(self, first: Index, last: Index) -> bytes:
        """Return digests from `first` on that a majority has told.

        As a rule that is `told_by_majority`, and then the write of the ledger. The rest is for changes of members, for
        lost answers, for peers that ignore other fields, and for answers that are split.
        """
        electorate = self._ahead.electorate
        if voters_changed := len(self._ahead.electorates_since(first)) > 1:
            last = first  # `may_contradict` looks at one command at a time
        if self._ledger.run(first, first) == UNKNOWN:
            self._join(first)
        told = {voter: self._told_by(voter, first, last) for voter in electorate.voters}
        if any(self._peers.is_of_other_kind(voter) and (told[voter] or self._peers.is_here(voter)) for voter in told):
            told = {voter: without_fields(digests) for voter, digests in told.items()}
        answers = [digests for digests in told.values() if digests]
        digests = told_by_majority(answers, electorate.majority) if len(answers) >= electorate.majority else b""
        if not digests and len(answers) > 1 and (alike := largest_side(answers)):
            self._report_if_split(first, told, missing=electorate.majority - alike)
        if digests and voters_changed and self.voters.may_contradict(first, digests, self.reported(first)):
            # As a rule, a voter's answer is just on its way.
            if self._time_split(first) >= limits.PEER_AWAY_SECONDS:
                self.on_split(first)
            return b""
        if digests and not self._ledger.awaits_disk:
            self._ledger.write(self.agreed)  # our own vote may be in that majority, and must not be forgotten
            return b"" if self._ledger.awaits_disk else digests
        return digests

    def _join(self, index: Index) -> None:
        """Take a peer's answer for the one that this copy forgot. If it went with any, two could have a majority.

        A service that has stored the command goes with no failure, which may be that peer's own. It is asked again.
        """
        answers = self.peers_answers(index)
        fitting = [digest for digest in answers if not (self.in_contract_state and is_error(digest))]
        if fitting:
            self._ledger.put(index, fitting[0])
            self._flush_soon(more=False)
        elif answers:
            self.on_failed_elsewhere(index)

    def _told_by(self, voter: ReplicaId, first: Index, last: Index) -> bytes:
        if voter == self._me:
            return self._ledger.run(first, min(last, self._ledger.last_vote(self.agreed)))
        return self._peers[voter].votes(first, last, self._ledger.first) if voter in self._peers else b""

    def _report_if_split(self, index: Index, told: dict[ReplicaId, bytes], *, missing: int) -> None:
        """Call `on_split` if the `missing` answers can come only from one who is away, or whose service is."""
        waits = self._time_split(index) < limits.PEER_AWAY_SECONDS
        silent = [voter for voter, digests in told.items() if waits and not digests and self._peers.is_here(voter)]
        if sum(self.reported(index).get(voter) != NEVER for voter in silent) < missing:
            self.on_split(index)

    def _time_split(self, index: Index) -> float:
        """Start the clock for a command with several answers, unless it runs already. Return its seconds."""
        if self._split != index:
            self._split, self._split_at = index, self._loop.time()
        return self._loop.time() - self._split_at

    def _adopt(self, digests: bytes) -> None:
        """Take the digests that follow as agreed, and hold all copies to them."""
        first = self.agreed + 1
        self.agreed += len(digests) // DIGEST_BYTES
        self.excuses.hear(first, digests, in_contract_state=self.in_contract_state)
        digests = self.excuses.binding(first, digests)
        own = self._ledger.run(first, self.agreed)
        if self.in_contract_state and (unheard := first_unheard_error(own, digests)) is not None:
            self.on_failed_elsewhere(first + unheard)
        self._ledger.put(first, digests)
        if (same := self._sound_count(first, own, digests)) < len(own) // DIGEST_BYTES:
            self._ledger.cut(self.agreed)  # what this copy answered later rests on a wrong answer
            wrong = first + same
            if self.executed >= wrong:
                self._found_wrong(WrongAnswer(wrong, Ledger(first, own).get(wrong), self._ledger.get(wrong)))
            else:  # an earlier service gave it; the present one has yet to get there, and `record` compares it then
                self.on_wrong_past(wrong)
        for peer in self._peers.values():
            peer.hold_to(self._ledger, self.agreed, retries=self.in_contract_state)
        needless = min(self.agreed - limits.ANSWERS_KEPT, self._ahead.trimmed)
        if needless - self._ledger.first > limits.ANSWERS_KEPT:
            self._ledger.forget(needless)

    def _sound_count(self, first: Index, own: bytes, agreed: bytes) -> int:
        """Return how many of this copy's answers from `first` on stand, now that these are agreed.

        UNKNOWN matches any digest, and so may hide two faults. This copy has forgotten its answer to a command that is
        set aside. Or the others have forgotten theirs to a command that has failed at this `contract` copy.
        """
        count = count_until_set_aside(own, agreed, matching_count(own, agreed))
        if self.in_contract_state and UNKNOWN in agreed:
            given = Ledger(first, own)
            return next((at for at in range(count) if self._use_up_retry(first + at, given.get(first + at))), count)
        return count

    def _found_wrong(self, difference: WrongAnswer) -> None:
        """Have this copy rebuilt. Raises LogsDiffer if the agreed answer, as a peer told it, is to another request."""
        if difference.at <= self.agreed and of_other_requests(difference.ours, difference.on_record):
            self.on_wrong_past(difference.at)
            what = f"this log lacks the request that a majority has answered as command {difference.at}"
            raise outvoted(self._ledger.outvoted, what)
        if self._differs_at and difference.at >= self._differs_at:
            self.on_wrong_past(difference.at)  # a rebuild is under way, but its mark may stand after `_differs_at`
            return
        self._differs_at = difference.at
        self._note_for_omissions(*difference)
        if self.omissions.has_found(difference.at) and self.executed < self.agreed:
            self.scanning = difference, self.agreed
            self.on_wrong_past(difference.at)  # the sidecar may die before the rebuild
        else:
            self.on_wrong_answer(difference)

    def _scan_for_more(self, index: Index, digest: bytes) -> None:
        """See what else this copy does that had failed at most copies, so that few rebuilds do for all of it."""
        if self.scanning is not None:
            difference, last = self.scanning
            self._note_for_omissions(index, digest, self._ledger.get(index))
            if index >= last:
                self.scanning = None
                self.on_wrong_answer(difference)

    def _note_for_omissions(self, index: Index, ours: bytes, on_record: bytes) -> None:
        self.omissions.note_answer(index, ours, on_record, excused=index in self.excuses)

    def _skip(self, index: Index) -> None:
        """Take everything up to `index` as agreed, though it is not known what the answers were.

        Should this copy execute it again, from an older snapshot, it is not held to anything there. Its later answers
        stand, though they may rest on a wrong one: a peer that is away may have counted them. If it can't repeat them,
        it takes the other copies, or an operator, to go on.
        """
        self.agreed = index
        self._ledger.forget(index)
        for peer in self._peers.values():
            peer.told.forget(index)
