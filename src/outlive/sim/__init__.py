"""A deterministic world: whole clusters in one thread, on virtual time, drawn from a seed.

The same seed gives the same bytes, in any process and under any PYTHONHASHSEED. All of a replica is what ships, less
its front door and its store; simulated are time, network, disks, services, clients and operators:

- `swarm` draws what a seed brings, and throws the dice for faults; `scenario` is a seed less what is left out
- `clock` is virtual time and the transcript of what happened, `loop` the asyncio event loop on it; `network`, `mesh`
  and `disk` are where faults strike, and `power` takes what no disk was told to keep
- `sidecar` is one life of a replica, with parts that `judged` watches; `service` is what it replicates, and `child` its
  process. `machine` lets all that die and live again
- `nemesis` kills, pauses and parts, `rot` damages disks, `admin` changes the members; `developer` brings out new
  versions, and drops dead letters
- `clients` write and read, and remember what they were told
- `invariants` judges every commit, message, delivery, effect and answer, with the `rules` that `rules_paxos` and
  `rules_raft` add, and tells of a `violation`; `checker` judges histories of reads and writes
- `kits` names the cores; `world` puts one seed together, `run` runs many and reports, `minimise` makes a failure small,
  and `planted` shows that bugs are found

Restore drills, the drivers themselves, state `contract` and the commands of `outlive deadletter` are not simulated:
tests with real processes cover them.
It refuses to vouch for a run in which nothing was chosen, or for a batch in which a class of faults struck too seldom.
"""
