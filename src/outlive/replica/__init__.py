"""One copy of the service, kept identical to the others.

`desk` takes calls from the front door and answers them, unless `admission` finds that they would wait too long;
`apply` executes the ordered ones, in order, once; `sessions` remembers what was executed, `tombstones` the keys of long
ago; `reads` holds calls that stay off the log until their read barrier; `upstream` makes `calls` to the service;
`tunnels` ask it for WebSockets, which `relay` then carries; `service` is its process, `place` where that runs,
`listeners` who of it listens, `processes` ends all that it has started, `heartbeat` tells whether it lives; `recovery`
brings a dead or lagging copy back by its `starter`, `failures` says what follows from an end or a hang, and an
`inquest` finds the command that it keeps dying after; `rebuilds` counts how often a copy differs, unless it may be
`loading`; `quorum_watch` knows whether a majority answers, and `connectivity` who should lead.

`majority` holds this copy to what the others answer: `agreement` compares digests of `answers`, which `peers` tell and
a `kept_ledger` remembers, however the `voters` change. `suspects` tries and reports the commands that fail here.
`notes` reads ahead what the replicas tell each other in the log, `rulings` set aside by `reports` what
can't be executed, and `letters` keep it; `halts` refuse all writes where copies differ, and `retrials` show whether
they are equal again; `histories` find a copy that has parted in spite of all that. `omissions` has the failed
commands that a replay leaves out; a success that is `broken_off` is none of them. The `wrong_mark` remembers that a
service with its own state has differed.

`checkpoints` takes snapshots of the service through one of the `drivers`, such as the `directory_driver`, and `restore`
begins with them; `transfer` says which to `download` from peers, in chunks that `chunk_requests` shares out; `drill`
has a `stand_in` try them, and tells by the `difference` of states whether copies have parted; `trimming` drops the log
they stand for. `wiring` connects them, as `options` say. `read_back` checks each restore, also by `samples` of reads;
`misread` remembers a failed one. A `recheck` shows whether snapshots are why a copy was outvoted, and `grace` keeps the
log while an export is new.

These are for rarer cases. `last_call`, `recalled`, `reached` and `memos` tell the next sidecar what this one knew.
`excuses` has the answers that no copy has to give again. `one_copy` answers all reads while copies may differ, and
`other_log` keeps a contradicted replica away. `strangers` finds other programs on the service's port. `cross_check`
tries an export before a restart, `drill_verdict` judges a drill, and `fatal_reads` finds samples that end the service.
The `answers_directory` of a stopped replica is read before a restart, and cut back by a rescue.

Nothing here knows how the order comes about.
"""
