"""Replication by files: one replica executes the service, and the others get its file changes.

- `entries` is what this puts into the log, `reigns` the rules by which it counts, `changes` what it says of files.
- `own` has the user's files brought in, or refused. `first_image` decides whose, if replicas have different ones.
- `mirror` keeps the `image` of the files like the log, at every replica, and `sums` tell whether it is the same there.
- `executor` has the service executed at one of them. `capture` looks at what it has written: `watch` names the files,
  `compare` reads any of them, `sqlite` and `appends` know two kinds better. From its `open_files` and `opens`,
  `unreported` finds the writes that `watch` can't see, and `strays` those outside the directory.
- A replica that missed more than the log holds gets a whole image by `catch_up`.
- Clients come in at the `front`, each by a `door`, or by an `http_door` that follows their `exchanges`. What they are
  answered waits at the `gate`. A replica in `isolation` has none of them wait for ever.
- Replicas that are `leaving` together wait for each other's clients.
- A `keyed_gate` has a request with a key executed once, and `keys` holds what came of it.
- What operators want are `errands`, by which files go `outside` and come in. `copy` puts one replica together.

The way of a request, where `==` is a socket. Answers come back to an HttpDoor by its ClientProxy.

    at the executor    client == HttpDoor - Caller (in the Gate) == service
    at a follower      client == HttpDoor - Guest (in a Passage) == Door - Caller (in the Gate) == service

The executor and the leader of the consensus are the same replica, but for a moment after an election.
"""
