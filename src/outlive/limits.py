"""The bounds that modules share, with their units and reasons. Relations between them are asserted on import.

Names end in the unit and the sense of the bound. What an operator may change is a setting whose default is taken from
here.
"""

# --- time (the cores count ticks; only the driver knows how long one is) ---------------------------------------------

TICK_SECONDS = 0.05
"""Fine enough for a fail-over well under 2 s, coarse enough that an idle replica sleeps."""

HEARTBEAT_TICKS = 2
"""A leader is heard at least every 100 ms."""

ELECTION_TICKS_MIN = 12
ELECTION_TICKS_MAX = 20
"""0.6 to 1 s of silence before a replica canvasses: 6 heartbeats, so that a busy machine does not depose its leader."""

PATIENCE_MAX = 8
"""So many times the usual, 5 to 8 s, a candidate waits in the end: an fsync may take a second, and it needs several."""

RESEND_TICKS = 4
"""An unanswered Accept, Learn or ReadQuery is sent again after 200 ms."""

# --- consensus -------------------------------------------------------------------------------------------------------

WINDOW_SLOTS = 32
"""Slots an acceptor votes in above its chosen prefix; it bounds its memory and the size of a Promise."""

AHEAD_SLOTS = 4
"""Batches a leader keeps in flight: enough to overlap fsyncs with messages, few enough that what waits shares a batch,
and far from the window, so that a follower a little behind need not refuse."""

RESEND_SLOTS_MAX = 4
"""Slots sent again in one tick: the lowest hold up all others, and a slow network must not be flooded."""

BATCH_BYTES_MAX = 256 * 1024
"""A batch takes no further command past this; one command alone may be larger (COMMAND_BYTES_MAX)."""

PENDING_BYTES_MAX = 64 * 1024 * 1024
"""Commands a leader holds while its window is full; past it, proposals are declined."""

LEARN_BYTES = 1024 * 1024
"""Soft size of one catch-up answer: large enough for full speed, small enough not to starve heartbeats."""

LEARN_SLOTS_MAX = 2048
"""Slots in one catch-up answer, for logs of tiny entries."""

CHANGE_SECONDS_MAX = 5.0
"""A change of membership that was not answered for so long may have been made or not."""

ADDRESS_CHARACTERS_MAX = 300
"""A host name has at most 253, and a port follows."""

# --- the front door ---------------------------------------------------------------------------------------------------

REQUEST_LINE_BYTES_MAX = 8 * 1024
HEAD_BYTES_MAX = 16 * 1024
FIELDS_MAX = 100
BODY_BYTES_MAX = 1024 * 1024
"""Default for a request body: a consensus value must fit memory several times over, so large uploads stay out."""
CHUNK_EXTENSION_BYTES_MAX = 1024
RESPONSE_HEAD_BYTES_MAX = 64 * 1024
RESPONSE_BODY_BYTES_MAX = 8 * 1024 * 1024
INTERIM_RESPONSES_MAX = 10_000
"""1xx answers of the service before its final one. A slow handler may send a 102 with each step."""

HEAD_SECONDS_MAX = 10.0
BODY_SECONDS_MAX = 60.0
BODY_GRACE_SECONDS = 10.0
BODY_BYTES_PER_SECOND_MIN = 1024
"""After the grace a body must keep this average, or its sender gets 408."""
IDLE_SECONDS_MAX = 15.0
CONNECTIONS_MAX = 4096
RESERVED_DESCRIPTORS = 48
"""File descriptors that clients never get: the log, its threads and listeners, each peer twice, and the service."""
TUNNELS_MAX = 4096
"""Tunnels of one replica, counted among its connections: every one of those may be a WebSocket."""
CONNECTIONS_REFUSED_MAX = 512
"""Connections past CONNECTIONS_MAX that are told so before they close; past both, they are cut without a word."""
LINGER_SECONDS = 2.0
"""After a last answer: time for the client to read it and close, before a reset could take it away (RFC 9112 §9.6)."""
PIPELINED_BYTES_MAX = 64 * 1024
"""Bytes behind the request being served; past it the connection is not read."""
PIPELINED_REQUESTS_MAX = 100
"""Requests of one client that are kept, so that another replica can be asked; past it the connection ends with its
service."""
ASKED_AGAIN_MAX = 3
"""So often a read goes to the next service when one is lost: it may be what ends them."""
WRITE_BUFFER_BYTES = 64 * 1024
"""Unsent bytes of answers on one connection at which no further request is taken from it."""
WRITE_SECONDS_MAX = 60.0
WRITE_BYTES_PER_SECOND_MIN = 16 * 1024
"""A client that leaves the write buffer full for so long is cut off, if it reads more slowly than this."""
TUNNEL_BUFFER_BYTES = 64 * 1024
"""Unsent bytes of a tunnel, each way, at which its other end is no longer read."""
TUNNEL_ENDING_SECONDS_MAX = 5.0
"""From the end of one side of a tunnel to that of the whole: time for what is under way, none for one who reads no
more."""
TUNNEL_KEEPALIVE_SECONDS = 30
"""A tunnel may be silent for ever: whether its ends are still there is asked after this, by TCP,"""
TUNNEL_KEEPALIVE_PROBE_SECONDS = 10
TUNNEL_KEEPALIVE_PROBES = 3
"""and so often in vain before it is given up."""
IDEMPOTENCY_KEY_BYTES_MAX = 256
"""As long as the longest keys of payment services, which made the field common."""
REQUEST_SECONDS_MAX = 10.0
"""Default deadline of one request: past it the client is told not_proposed or outcome_unknown."""

# --- the replica -----------------------------------------------------------------------------------------------------

MAJORITY_WATCH_SECONDS = 1.0
"""How often a replica asks whether a majority still answers."""

MAJORITY_SECONDS_MAX = 3.0
"""A replica that no majority answers for so long says that it is not ready; an election is over sooner."""

IN_FLIGHT_MAX = 2048
"""Calls one replica holds for its clients; past it new ones are refused with 503 `overloaded`."""

IN_FLIGHT_BYTES_MAX = 32 * 1024 * 1024
"""Bytes of the writes among those calls; the bodies of the others may have as many again."""

SESSION_WINDOW = 131_072
"""Index positions for which a stored outcome answers a retry (P4)."""

SESSION_BYTES_MAX = 64 * 1024 * 1024
"""Bytes of stored outcomes; the oldest go first. Only what copies compare counts, so as a rule they evict alike."""

REFUSAL_BYTES_KEPT = 1024
"""A longer answer with 4xx or 5xx is stored without its head and body: those are not the same everywhere, so they can't
be counted."""

KEYS_REMEMBERED = 2 * 1024 * 1024
"""Clients' keys that are remembered after their outcomes went: a late retry is refused, never executed. They take 50
bytes each, and last for five minutes of the fastest writes that were measured."""

DELIVERY_CACHE_BYTES = 16 * 1024 * 1024
"""Chosen batches kept in memory for the apply loop and for peers just behind; older ones are read from the store."""

DELIVERY_SLOTS_MAX = 64
"""Batches the apply loop takes at a time; it decodes them in one go and must not hold up the event loop."""

REPROPOSE_SECONDS = 1.0
"""How long a command may stay unseen before it is proposed again under its id: a lost Forward or a dead leader."""

UNPROPOSED_SECONDS_MAX = 2.0
"""After so long without a proposal, or without its copy, a client may try elsewhere. An election takes half of that."""

LETTERS_MAX = 100
"""Dead letters kept for the operator: each may be as large as a request."""

LETTER_SECONDS_MAX = 60.0
"""The deadline of a dead letter that is tried again: if it ends the service, each copy has to start anew, maybe twice,
before it is set aside again."""

LETTER_BYTES_MAX = 16 * 1024 * 1024
"""A dead letter, or the answer to its retry, as the admin listener tells it: the largest body in base64, and a head."""

REST_SECONDS = 1.0
"""A service that is sent nothing for so long ends if it does so because of what it did last: a timer or a promise may
take its time, and more on a busy machine. One that ends later has nobody to blame."""

WORKERS_START_SECONDS = 1.0
"""A worker that is forked so soon after the service came up belongs to its start: gunicorn forks them one by one."""

RESTORES_MAX = 5
"""A service that was given a snapshot so often, and never came to serve with it, is given another one."""

DEATHS_MAX = 3
"""So many times in a row a service has to end because of nothing but one command before an operator is told so."""

TRIAL_SECONDS = 3.0
"""How long a copy waits for the one before it to try a suspect command: most services start in less."""

UNDECIDED_SECONDS = 60.0
"""A command in question that is neither answered nor set aside for so long is left to the operator: all services have
started by then, each copy has had its trial, and no report is under way any more."""

ANSWERS_KEPT = SESSION_WINDOW
"""A replica remembers at least so many digests of agreed answers, and those of all commands that are still in its log.
Each takes 16 bytes. Copies that are rebuilt are held to them."""

ANSWERS_TOLD_MAX = 4096
"""Digests in one message between replicas."""

ANSWERS_REPEATED_MAX = 256
"""Agreed digests that are told again for peers a little behind, 4 KiB in each message; others have to ask."""

ANSWERS_OVERLAP = 4
"""So many of the last digests that two replicas have agreed on are compared, to see that both have the same log."""

HISTORY_KEPT = 8192
"""Digests of its history that a replica remembers, one for each command: a peer that is ready is no further behind."""

ANSWERS_DELAY_SECONDS = 0.005
"""While more commands wait, digests are told this often: one message for each would cost more than the command. A lone
command's is told at once."""

ANSWERS_BEAT_SECONDS = 0.25
"""How often a replica tells where it stands when nothing happens, so that lost messages are missed."""

ANSWERS_OPEN_MAX = 64
"""Answers kept whole while no majority gave the same. Of further ones, this copy can't name a field that differs."""

ANSWERS_SYNC_SECONDS = 1.0
"""How often the disk has to take them: after a power cut at all replicas, later answers are not known any more."""

SWEEP_SECONDS = 0.1
"""Deadlines of waiting calls, and of client connections, are looked at this often, by one timer each."""

PIPELINE_CALLS_MAX = 64
"""Ordered calls on their way to a service that is declared to take pipelined requests one after the other."""

READ_CONNECTIONS_MAX = 16
"""Connections to the service for reads; one call at a time on each."""

PASS_CONNECTIONS_MAX = 256
"""Connections to the service for calls of mode pass, apart from those of reads: a passed call may itself wait for reads
and commands that it made through the front door, and so these must never wait for it."""

PASSED_MAX = 1024
"""Calls of mode pass one replica holds: half of IN_FLIGHT_MAX, so that what they ask for in turn finds room."""

SERVICE_IDLE_SECONDS_MAX = 1.0
"""A connection to the service idle for longer is replaced before use: gunicorn closes its own after 2 s, and a
call sent into a closing connection could not be told from a lost one."""

CALL_SECONDS = 5.0
"""Default time for one ordered call. If most copies go past it and none has answered, the command is set aside."""

ANSWERED_CALL_FACTOR = 10
"""A call gets so many times as long once another copy has answered its command: it is known to finish then."""

SERVICE_CALL_SECONDS_MAX = 30.0
"""Time for a call that stays off the log. It is given up then; a `contract` service is also restarted after a read."""

EVENTS_SECONDS_MAX = 1.0
"""An answer of server-sent events that goes on for longer is taken for one without an end."""

SERVICE_WATCH_SECONDS = 0.5
"""Calls to the service that have taken too long are looked for this often."""

PROCESS_POLL_SECONDS = 0.002
"""Whether all processes of a service that was killed are gone is looked at this often."""

CHECKPOINT_SETTLE_SECONDS = 0.2
"""A checkpoint counts only so long after its capture: a service that ended meanwhile is found out by then."""

SERVICE_CONNECT_SECONDS_MAX = 5.0
"""Time for one attempt to connect to the service, which is next door."""

SERVICE_START_SECONDS_MAX = 30.0
"""Default: a service that is not ready within this time of its start is restarted."""

SERVICE_ELSEWHERE_SECONDS = 3.0
"""One that listens on another port than it should for this long after its start is told of."""

SERVICE_BEAT_SECONDS = 1.0
"""An idle service is asked for a sign of life this often,"""
SERVICE_SIGN_SECONDS_MAX = 1.0
"""and has so long to give it: it has nothing else to do."""
SIGNS_MISSED_SILENT = 2
"""After so many missed signs clients go elsewhere: one may be late on a busy machine."""
SIGNS_MISSED_HUNG = 5
"""After so many it is started anew, which costs a rebuild."""

SERVICE_PORT_SECONDS_MAX = 3.0
"""A killed service frees its port within this time, or the port is somebody else's."""

SERVICE_EXIT_GRACE_SECONDS = 0.25
"""After a lost connection, the time in which a dying service process shows as dead."""

LOADING_SECONDS_MAX = 120.0
"""A copy that fails where the others did not may be starting yet: each start gets more time, and at last so much. If it
fails even then, it differs."""

BACKOFF_SECONDS_MIN = 0.1
BACKOFF_SECONDS_MAX = 5.0
"""Pause before each restart, a rebuild too. It doubles until a run lasts BACKOFF_RESET_SECONDS, or a cause is found."""
BACKOFF_RESET_SECONDS = 10.0

WARM_UP_SECONDS = BACKOFF_SECONDS_MAX
"""A service that has answered nothing but 503 may be loading for so long. Its copy is rebuilt, and given ever more time
before its first command. Once that is longer than this, a refusal is believed that nobody knows otherwise."""

PERSIST_BACKLOG_BYTES_MAX = 64 * 1024 * 1024
"""Votes waiting for a slow disk; past it, what peers and clients send is dropped as if the network had lost it."""

ROOM_TICKS = 20
"""Room on the disk is looked at once per second,"""

ROOM_BYTES = 1024 * 1024
"""and each time that so much was written, for large commands fill a disk in less than a second. On a full disk so much
is still written: enough to finish small commands and to find a leader, so that reads go on."""

DISK_STALL_SECONDS_MAX = 1.0
"""A leader whose disk has been at one commit for so long hands over: all others wait for it."""

DISK_SLOW_SECONDS = 30.0
"""A disk counts as slow for so long after such a commit. It hands over once in that time."""

STALL_SECONDS_MAX = 1.0
"""An event loop that did not turn for so long was paused or starved: others may have gone on without this replica."""

LAG_MAX = 4096
"""Index positions a replica may trail the agreed answers and still be ready."""

BEHIND_SECONDS_MAX = 2.0
"""By so much may a copy's answers come later than the majority's: its clients wait for them."""

# --- peers -----------------------------------------------------------------------------------------------------------

FRAME_BYTES_MAX = 64 * 1024 * 1024
"""A Promise may carry a whole window of the largest batches."""

PEER_BUFFER_BYTES_MAX = 96 * 1024 * 1024
"""Unsent bytes towards one peer; past it messages are dropped, which the cores expect of any network."""

COUNTER_MAX = 2**62
"""The largest ballot, slot or token a peer may name: out of reach for honest ones, far from 64 bits for arithmetic."""

STATE_BUFFER_BYTES_MAX = 1024 * 1024
"""Unsent bytes of snapshots and their like towards one peer; past it they are dropped, and the receiver asks again."""

STATE_YIELD_BYTES = 64 * 1024
"""Unsent bytes towards a peer at which its snapshots wait, so that no heartbeat queues behind more than a chunk."""

KERNEL_UNSENT_BYTES = 128 * 1024
"""What the kernel takes of a connection ahead of the wire (TCP_NOTSENT_LOWAT): in there nothing can be overtaken."""

MESH_BEAT_SECONDS = 1.0
"""How often peers are told of the store's commits, what they told is saved, and certificate files are looked at."""

HELLO_BYTES_MAX = 2048
"""A stranger's first frame, which has to be held before it is known who sent it."""

REFUSAL_CHARACTERS_MAX = 300
"""The reason a refused replica is told, for its log."""

HELLO_SECONDS_MAX = 2.0
"""From the start of a connection, either way, to a greeting both accept."""

UNGREETED_CONNECTIONS_MAX = 64
"""Accepted connections that have not yet said who they are; past it new ones are closed."""

RECONNECT_SECONDS_MIN = 0.05
RECONNECT_SECONDS_MAX = 1.0
"""The pause before a peer is dialled again is drawn from below a bound that doubles from MIN to MAX."""

PEER_AWAY_SECONDS = 5.0
"""A peer that is silent for longer counts as away, and the log says so: more than it takes to start again. A command
with several answers waits as long for a peer's."""

PEER_ACK_SECONDS_MAX = 3.0
"""Sent bytes a peer's machine has not acknowledged for so long mean a dead connection (TCP_USER_TIMEOUT)."""

REFUSAL_LOG_SECONDS = 1.0
"""At most one log line about refused connections in this time; all are counted."""

CERTIFICATE_DAYS = 365
"""How long a replica's certificate is good for; renewing takes no restart."""

AUTHORITY_DAYS = 3650
"""How long a cluster's certificate authority is good for; replacing it touches every replica."""

# --- the store -------------------------------------------------------------------------------------------------------

LOG_MAP_BYTES = 64 * 1024**3
"""Address space LMDB reserves, and so the largest log; the file itself grows as it is filled."""

LOG_READERS_MAX = 8
"""Reader slots of LMDB: the event loop and a tool or two; the default of 126 costs pages for nothing."""

LOG_COUNTS_SLOTS = 4096
"""Envelopes read in one transaction when a whole log is counted: none may outlive its use."""

LOG_VERIFY_PROGRESS_SLOTS = 256
"""How finely a scan that is killed by a bad page can say where it was."""

LOG_TRIM_RECORDS_MAX = 256
"""Records below the base that one commit removes besides as many as it writes: a few milliseconds beside an fsync."""

LOG_DAMAGED_SLOTS_MAX = 16
"""Damaged slots a log may have and still be repaired: more is not a spot but a failing disk."""

REPAIR_SECONDS_MAX = 20.0
"""After this a damaged log no longer waits for peers that are away: whoever is there has to have what it lacks."""

LOG_DIGEST_SUMS = LOG_DAMAGED_SLOTS_MAX + 2
"""Sums in the digest of a log: one for each damaged slot, and two left over to judge all others."""

LOG_COPY_BYTES = 8 * 1024 * 1024
"""Records copied in one transaction when a damaged log is copied: LMDB holds that much in memory."""

ASYNC_SYNC_SECONDS = 1.0
"""In storage mode `async`: what a commit said is durable at most about this much later."""

DISK_LOW_BYTES = 64 * 1024 * 1024
DISK_LOW_SHARE = 0.05
"""With less than the larger of the two free, new commands are refused: as much as may wait for a slow disk."""
DISK_LOW_BYTES_MAX = 4 * 1024**3
DISK_LOW_SHARE_MAX = 0.25
"""But neither more than this, which is plenty, nor more than this share of a small file system."""
DISK_FULL_BYTES = 16 * 1024 * 1024
"""With less than this free, or half of that reserve where it is smaller, not even what was promised may find room."""
BALLAST_BYTES = 2 * 1024 * 1024
"""Room that is held back on each disk and given up by a start that finds the disk full: twice what is written then."""

# --- snapshots -------------------------------------------------------------------------------------------------------

CHECKPOINT_ENTRIES = 25_000
"""Default distance of checkpoints in commands: what a restarted copy has to execute again is gone through in seconds,
and a session table is not written more often than that pays for."""

CHECKPOINT_BYTES = 64 * 1024 * 1024
"""The same in bytes of commands, for large ones."""

LAST_CHECKPOINT_SECONDS_MAX = 7.0
"""From the request to end until a last checkpoint is given up: who waits for the end does so for DRAIN_SECONDS_MAX."""
LAST_CHECKPOINT_QUIET_SECONDS = 0.25
"""The log ends where nothing was applied for so long: replicas that are told to end together do so in this time."""

SNAPSHOT_CHUNK_BYTES = 64 * 1024
"""What is hashed, sent and asked for again as one piece: half a millisecond of a gigabit link."""

SNAPSHOT_BYTES_MAX = 4 * 1024**3
"""A larger service state is not taken: its copies would not fit disks and patience."""

MANIFEST_BYTES_MAX = 4 * 1024 * 1024
"""36 bytes for each chunk of the largest snapshot, and what is said of the whole."""

SNAPSHOTS_KEPT = 2
"""Whole snapshots on disk: should the newest be damaged, the log still reaches back to the one before."""

SNAPSHOTS_PINNED_MAX = 2
"""Older snapshots kept besides because a peer is still fetching them."""

SNAPSHOT_PIN_SECONDS = 30.0
"""After a peer's last request a snapshot is kept for so long: it may only have lost its connection."""

SNAPSHOT_SYNC_BYTES = 4 * 1024 * 1024
"""Bytes of a session table written between two fsyncs: one large fsync would hold up those of the log."""

SESSION_SLICE = 512
"""Positions whose sessions are encoded in one go, under a millisecond for usual outcomes. Slices are cut at multiples
of this, so that tables at different indices have most slices, and so most chunks, in common."""

CAPTURE_SECONDS_MAX = 60.0
"""To take a service's state; deliveries to this copy wait for so long."""

STATE_SILENCE_SECONDS_MAX = 10.0
"""A service that gives no byte of its state for so long has failed. A restore may be silent for longer."""

SNAPSHOT_TELL_SECONDS = 1.0
"""How often peers are told what snapshot is offered here."""

RECHECK_SECONDS_MAX = 600.0
"""For so long, no log is cut while an outvoted copy is down (see `recheck`)."""

SNAPSHOT_REQUESTS_MAX = 4
"""Chunks asked of one peer and not yet answered."""

SNAPSHOT_REQUEST_SECONDS_MAX = 10.0
"""A chunk that has not come in this time, which a slow link may need, is asked of whoever is free."""

SNAPSHOT_MISSES_MAX = 32
"""A peer that lacks this many chunks in a row, picked at random, has too few of them to go on asking."""

SNAPSHOT_SERVED_MAX = 64
"""Requests of peers waiting for the disk; further ones are dropped, and come again."""

SNAPSHOT_LEAD_ENTRIES = 10_000
"""How far a peer's snapshot must be ahead for a restart of the service from it to beat executing what lies between."""

REPLAYED_ENTRY_BYTES = 10_000
"""Bytes of a snapshot that are fetched and restored in the time in which one command is executed again."""

DRILL_CHECKPOINTS = 4
"""Checkpoints of one replica between two restore drills of the cluster. The log is kept from one to the next; a drill
costs two starts of the service, and as a rule less than the distance between two checkpoints, executed again."""

CLOCK_STEP_SECONDS = 1.0
"""Between two stand-ins that are compared, so that a clock in whole seconds shows."""
DRILL_SILENCE_SECONDS_MAX = 300.0
"""A stand-in that gets no further for so long is given up. On a busy machine it has to start and to give out its state
with what others leave of the processor. Its restore has only the time of a living copy."""

SAMPLES_MAX = 8
"""Sample reads that peers know of; as many again may be new. Each is asked twice while writes to the copy wait."""

SAMPLE_SECONDS_MAX = 1.0
"""A read that takes longer is no sample."""

SAMPLING_SECONDS_MAX = 3.0
"""After so long a checkpoint asks no further sample."""

SAMPLE_JSON_BYTES_MAX = 1024 * 1024
"""A longer answer is compared by its bytes alone. To parse it would hold up the event loop."""

DRILL_JSON_BYTES_MAX = 256 * 1024 * 1024
"""A larger document is compared as bytes: its values would take ten times the memory."""

LOG_ENTRIES_WARN = 1_000_000
"""An untrimmed log of so many commands is warned of, and each time it has doubled since."""

# --- the supervisor and the command line -----------------------------------------------------------------------------

REPLICAS_MAX = 9
"""Replicas of one cluster at a time: past it a larger quorum only costs."""

REPLICA_ID_MAX = 65_535
"""Replicas that ever were: ids are never given a second time."""

PROJECT_BYTES_MAX = 1024**3
"""Files of a project, which are copied for each replica: more is rather data that lies beside the service."""

CONFIG_BYTES_MAX = 1024 * 1024
"""A settings file; a larger one is a mistake."""

STATUS_POLL_SECONDS = 0.5
STATUS_SECONDS_MAX = 1.0
"""A sidecar that does not tell its status within this is shown as silent."""
STATUS_BYTES_MAX = 256 * 1024
WAITING_CLIENTS_MAX = 1024
"""Connections that wait for the first ready replica of a run; past it, clients' kernels try again."""

LOG_LINE_BYTES_MAX = 16 * 1024
"""A longer line of a replica's output is cut into pieces."""
LOG_FILE_BYTES_MAX = 16 * 1024 * 1024
"""A replica's log file; then it becomes the one old file that is kept."""

DRAIN_SECONDS_MAX = 10.0
"""From the first request to stop until what is left is killed."""
LAST_ANSWERS_SECONDS_MAX = 7.0
"""From there until clients of a service by its files are cut, so that its replica can still end by itself."""

COMMAND_BYTES_MAX = BODY_BYTES_MAX + HEAD_BYTES_MAX + 4096

# --- replication by files ---------------------------------------------------------------------------------------------

SHIP_SECONDS = 0.1
"""What the service has written leaves after this, also when no client waits for an answer."""

PIECE_BYTES = 512 * 1024
"""Changes of files in one entry of the log, before they are compressed."""

UNSHIPPED_BYTES_MAX = 256 * 1024 * 1024
"""Changes of files held in memory. If a look finds more, the service waits until the log has them all."""

IMAGE_STORE_SECONDS = 5.0
"""How often the place of an image is stored: what came after it is applied again when a replica starts."""

LOG_KEPT_BYTES = 256 * 1024 * 1024
"""A replica that has missed less than this catches up by the log; one that has missed twice as much gets an image."""

COMPARE_SECONDS = 3600.0
"""From one comparison of all files to the next."""

COMPARE_PAUSE_SECONDS = 1.0
"""After each slice: while one is read, no write is answered."""

LAST_COMPARISON_SECONDS_MAX = 2.0
"""Before another replica takes over, as much of the service's files is compared as can be in this time."""

COMPARED_BYTES = 8 * 1024 * 1024
"""In one slice: they are summed up in 10 ms, and a slow disk reads them in 100."""

COMPARED_NAME_BYTES = 64 * 1024
"""To look at a file takes as long as so many bytes."""

GATE_BYTES_MAX = 1024 * 1024
"""Answers held back for one client before the service has to wait."""

LEADERLESS_SECONDS_MAX = 10.0
"""Clients wait so long for somebody to execute the service, or for a ready replica."""

assert HEARTBEAT_TICKS * 5 < ELECTION_TICKS_MIN < ELECTION_TICKS_MAX
assert WINDOW_SLOTS * (BATCH_BYTES_MAX + COMMAND_BYTES_MAX) < FRAME_BYTES_MAX <= PEER_BUFFER_BYTES_MAX
assert STATE_YIELD_BYTES < STATE_BUFFER_BYTES_MAX < PEER_BUFFER_BYTES_MAX
assert LAST_CHECKPOINT_SECONDS_MAX < DRAIN_SECONDS_MAX
assert LAST_ANSWERS_SECONDS_MAX + LAST_COMPARISON_SECONDS_MAX + LAST_CHECKPOINT_QUIET_SECONDS < DRAIN_SECONDS_MAX
assert AHEAD_SLOTS * 2 <= WINDOW_SLOTS
assert PASS_CONNECTIONS_MAX < PASSED_MAX < IN_FLIGHT_MAX
assert RECONNECT_SECONDS_MIN < RECONNECT_SECONDS_MAX
assert IN_FLIGHT_BYTES_MAX < PENDING_BYTES_MAX
assert ROOM_BYTES < BALLAST_BYTES < DISK_FULL_BYTES < DISK_LOW_BYTES < DISK_LOW_BYTES_MAX
assert SWEEP_SECONDS * 5 < STALL_SECONDS_MAX
assert SERVICE_START_SECONDS_MAX + TRIAL_SECONDS * 4 < UNDECIDED_SECONDS
assert ANSWERS_REPEATED_MAX < ANSWERS_TOLD_MAX < ANSWERS_KEPT
assert RESPONSE_BODY_BYTES_MAX + RESPONSE_HEAD_BYTES_MAX + 1024 < SESSION_BYTES_MAX
assert RESPONSE_BODY_BYTES_MAX * 4 // 3 + 2 * RESPONSE_HEAD_BYTES_MAX < LETTER_BYTES_MAX
assert SESSION_SLICE < SESSION_WINDOW < KEYS_REMEMBERED
assert BACKOFF_SECONDS_MIN < BACKOFF_SECONDS_MAX
assert SNAPSHOT_BYTES_MAX // SNAPSHOT_CHUNK_BYTES * 40 + (SAMPLES_MAX * 2 + 1) * HEAD_BYTES_MAX < MANIFEST_BYTES_MAX
assert (SAMPLES_MAX + 1) * 2 * HEAD_BYTES_MAX < STATE_BUFFER_BYTES_MAX  # they go to the peers in one message
assert SERVICE_START_SECONDS_MAX + CAPTURE_SECONDS_MAX < DRILL_SILENCE_SECONDS_MAX
assert 2 * SNAPSHOT_TELL_SECONDS < PEER_AWAY_SECONDS < SNAPSHOT_PIN_SECONDS
