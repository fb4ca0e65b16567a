"""How an agreed answer outlasts changes of the voters.

Answers are counted among the current voters, and majorities two changes apart need not share a copy. The log is safe
from that, since each change is chosen after all that came before it. Answers are agreed later, beside the log, so they
need two rules of their own:

    `may_contradict`   no answer is agreed while earlier voters may have agreed on another
    `spare`            no voter is removed if that could leave nobody who knows

Say that 1 and 2 have agreed on an answer while 3 was away. Either may go, but the other has to stay until 3 has it on
disk. Else 3 would execute the command, and agree with itself on whatever it answers.
"""

from collections.abc import Mapping

from outlive.replica.answers import UNKNOWN, may_have_other_majority
from outlive.replica.kept_ledger import KeptLedger
from outlive.replica.notes import NEVER, Electorate, ReadLog
from outlive.replica.peers import Peers
from outlive.types import Index, Membership, ReplicaId


class Voters:
    """What replica `me` can tell of the current voters and earlier ones, from the log and from what `peers` told."""

    def __init__(self, me: ReplicaId, ahead: ReadLog, ledger: KeptLedger, peers: Peers) -> None:
        self._me = me
        self._ahead = ahead
        self._ledger = ledger
        self._peers = peers
        self._version = 0
        """Of the last membership that `spare` was given. The log may not be read so far yet."""
        self._changed_by: Index = 0
        """All commands after this one were ordered under that membership."""

    @property
    def most_were_heard(self) -> bool:
        """Whether enough peers were heard in this life to outvote this replica's clock."""
        return len(self._peers) >= len(self._ahead.electorate.voters) // 2

    def may_contradict(self, index: Index, digest: bytes, reported: Mapping[ReplicaId, bytes]) -> bool:
        """Say whether earlier voters may have agreed on another answer than `digest`. The log has those `reported`.

        of the voters of some time since the command       so
        most are gone                                      `spare` saw to it that a peer has the agreed answer, or a
                                                           later snapshot. The votes at hand may be older: none counts
        one has told another answer                        it may have had a majority, with those who told none
        one still votes, and has told no answer            the same. Its message may be old or cut short, or it may
                                                           answer later, to a replica that counts the earlier voters

        Say that 1 and 2 answered X, and 3 answered Y. Then 1 told its client, died unheard, and was replaced by 4. If
        3 and 4 agreed on Y, the client's answer would change. Nobody can tell what 1 said, so an operator decides.
        """
        electorates, present = self._ahead.electorates_since(index), {*self._ahead.electorate.voters}
        if _are_most_gone(_since_sole_voter(electorates), present):
            return True
        given = {replica: peer.once_given(index) for replica, peer in self._peers.items()}
        given[self._me] = b"" if self._ledger.awaits_disk else self._ledger.run(index, index)  # or it may be forgotten
        no_answers = (b"",) if digest == UNKNOWN else (b"", UNKNOWN)  # who has forgotten may yet go with a peer's
        for electorate in electorates:
            voters = [voter for voter in electorate.voters if reported.get(voter) != NEVER]
            told = {voter: given.get(voter) or reported.get(voter, b"") for voter in voters}
            may_yet_tell = any(told[voter] in no_answers for voter in told.keys() & present)
            if may_have_other_majority(told.values(), digest, electorate.majority, may_yet_tell=may_yet_tell):
                return True
        return False

    def spare(self, membership: Membership, last_index: Index) -> list[ReplicaId]:
        """Return the voters that may be removed now. Called at each tick; `last_index` is the end of the log."""
        if membership.version != self._version:
            self._version, self._changed_by = membership.version, last_index
        return [voter for voter in membership.voters if self._is_enough({*membership.voters} - {voter})]

    def _is_enough(self, rest: set[ReplicaId]) -> bool:
        """Say whether each answer that may have left is known to a majority of the `rest`, or was given by one of them.

        Most of one membership is never removed at once. So only commands from before the last change can be lost.
        A voter that is away may never tell its answers. Each open command would then wait for an operator.
        """
        held = self._held_by_most(rest)
        if held >= self._changed_by:
            return True
        electorates = self._ahead.electorates_since(held + 1) if self._ahead.version == self._version else []
        return bool(electorates) and not _are_most_gone(electorates, {*filter(self._peers.is_here, rest)})

    def _held_by_most(self, voters: set[ReplicaId]) -> Index:
        """Return the index up to which a majority of these voters has the agreed answers on disk."""
        known = {replica: peer.agreed_on_disk for replica, peer in self._peers.items()}
        known[self._me] = self._ledger.agreed_on_disk
        ends = sorted((known.get(voter, 0) for voter in voters), reverse=True)
        return ends[Electorate(tuple(voters)).majority - 1] if ends else 0


def _are_most_gone(electorates: list[Electorate], left: set[ReplicaId]) -> bool:
    """Say whether one of these had a majority of which nobody is `left`."""
    return any(len({*one.voters} - left) >= one.majority for one in electorates)


def _since_sole_voter(electorates: list[Electorate]) -> list[Electorate]:
    """Leave out those before the last sole voter. It may have been rescued, and then it has to answer anew."""
    return electorates[max((at for at, one in enumerate(electorates) if len(one.voters) == 1), default=0) :]
