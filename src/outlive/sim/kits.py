"""The cores a world can be built of, by the names that configurations use for them."""

from collections.abc import Mapping

from outlive.consensus.paxos.messages import PaxosMessage
from outlive.consensus.paxos.node import PaxosCore
from outlive.consensus.raft.messages import RaftMessage
from outlive.consensus.raft.node import RaftCore
from outlive.sim.machine import Kit
from outlive.sim.rules_paxos import PaxosRules
from outlive.sim.rules_raft import RaftRules

PAXOS = Kit(PaxosCore, PaxosMessage, PaxosRules)
RAFT = Kit(RaftCore, RaftMessage, RaftRules)

KITS: Mapping[str, Kit] = {"paxos": PAXOS, "raft": RAFT}
