"""The rooms of one replica, built from its settings: where the names of a configuration become objects.

They are built from the disk outwards, and `sidecar` runs them. What a room needs of another is handed to it.
"""

import asyncio
import functools
import os
import random
import re
import shlex
import signal
import ssl
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import NamedTuple

import structlog

from outlive import limits, registry
from outlive.addresses import is_loopback, join_address, split_address
from outlive.config import RouteConfig, SidecarConfig, child_environment, route_policy
from outlive.errors import Broken, Misuse, StorageBroken
from outlive.intercept.connection import Deadlines
from outlive.intercept.front import Front, FrontOptions, is_read
from outlive.intercept.server import HttpServer, ServerOptions
from outlive.ops import drill
from outlive.ops.layout import REPLICA_NAME, place_of
from outlive.ops.mounts import enter_mounts
from outlive.ops.procs import die_with_parent, never_wait_for_disk, weigh_session
from outlive.ops.project import with_port
from outlive.ordering.embedded import EmbeddedOrdering
from outlive.paths import matching
from outlive.protocols.fields import HttpLimits
from outlive.replica import grace, misread
from outlive.replica.answers_directory import DIRECTORY_NAME, refuse_without_answers
from outlive.replica.checkpoints import Schedule
from outlive.replica.desk import AnswerDesk, World
from outlive.replica.directory_driver import DirectoryDriver
from outlive.replica.drivers import CommandDriver, HttpDriver, StateDriver
from outlive.replica.majority import MajorityOptions
from outlive.replica.options import CopyOptions
from outlive.replica.processes import Processes, processes_of
from outlive.replica.read_back import ReadBack
from outlive.replica.samples import Samples
from outlive.replica.service import ChildService
from outlive.replica.wiring import Copy, Saving
from outlive.storage import Identity, LogStore
from outlive.storage.snapshot_file import WHOLE
from outlive.storage.snapshots import SnapshotStore, retire
from outlive.transport import MeshOptions, StoreFacts, Transport
from outlive.transport.tls import Credentials, TlsFiles
from outlive.types import Membership, ReplicaId, founding
from outlive.wire import MessageCodec

log = structlog.get_logger(room="ops")

ANY_ADDRESS = {"": "127.0.0.1", "0.0.0.0": "127.0.0.1", "[::]": "[::1]"}
"""Addresses that stand for all of a machine, and how it reaches itself by them."""
TRANSPORT = "tcp"


def credentials(config: SidecarConfig) -> Credentials | None:
    """This replica's certificates, if it has any. Raises Misuse if they are no good."""
    tls = config.tls
    return None if tls is None else Credentials(TlsFiles(Path(tls.ca), Path(tls.cert), Path(tls.key)))


def admin_context(config: SidecarConfig, certificates: Credentials | None) -> ssl.SSLContext | None:
    """TLS for the admin listener; None on loopback, where probes come in the clear. Raises Misuse."""
    if is_loopback(split_address(config.admin)[0]):
        return None
    if certificates is None and not config.insecure:
        what = f"the admin listener would be open to the network in the clear - {config.admin}"
        raise Misuse(what, "make certificates with `outlive tls init`, listen on loopback, or set insecure = true")
    return None if certificates is None else certificates.server


def at_host(address: str, host: str) -> str:
    """The same port at another host, if one is given."""
    return join_address(host, split_address(address)[1]) if host else address


def founders(config: SidecarConfig) -> Membership:
    """The membership this replica founds a cluster with; empty if it is to join one."""
    numbers = [int(number) for number in config.peers] if config.founders is None else config.founders
    if config.replica not in numbers:
        return founding({})
    return founding({ReplicaId(number): config.peers[str(number)] for number in numbers})


def identity(config: SidecarConfig) -> Identity:
    """Whose log it is."""
    return Identity(config.cluster, ReplicaId(config.replica), config.epoch, config.consensus)


def ordering(
    config: SidecarConfig, certificates: Credentials | None, on_broken: Callable[[Broken], None]
) -> tuple[EmbeddedOrdering, Transport]:
    """Store, core, mesh and the driver around them. Raises Broken, or Misuse for an address or a certificate."""
    me, rng, directory = ReplicaId(config.replica), random.Random(), Path(config.data_dir)
    store: LogStore = registry.resolve(registry.STORES, config.storage)(directory, identity(config))
    recovered = store.recover()
    core = registry.resolve(registry.CORES, config.consensus)(me, founders(config), rng, recovered)
    codec = MessageCodec(registry.resolve(registry.MESSAGES, config.consensus))
    addresses = {ReplicaId(int(number)): address for number, address in config.peers.items()}
    options = MeshOptions(
        cluster=config.cluster,
        epoch=store.identity.epoch,
        listen=at_host(addresses[me], config.listen),
        addresses=addresses | {me: at_host(addresses[me], config.ip)},
        credentials=certificates,
        insecure=config.insecure,
    )
    facts = StoreFacts(store.store_id, store.life, store.nonce, lambda: store.commits)
    mesh: Transport = registry.resolve(registry.TRANSPORTS, TRANSPORT)(
        me, core.status().membership, options, facts, directory, rng
    )
    return EmbeddedOrdering(me, core, codec, store, mesh, recovered, on_broken), mesh


def service(config: SidecarConfig, processes: Processes | None = None) -> ChildService:
    """The service's process; `processes` are given by who has them stand still."""
    app = config.app
    pid = os.getpid()

    def before_exec() -> None:
        die_with_parent(signal.SIGKILL, pid)
        weigh_session()
        if config.files is not None:
            never_wait_for_disk()
        enter_mounts(config)

    return ChildService(
        with_port(app.command, app.address),
        _environment(config),
        app.address,
        before_exec,
        place_of(config),
        processes or processes_of(Path(config.data_dir)),
        app.ready,
        app.start_seconds,
        by_requests=config.files is None,
    )


def driver(config: SidecarConfig) -> StateDriver | None:
    """How the service's state is taken and put back; None if it is not."""
    snapshot, app = config.snapshot, config.app
    if config.state == "directory":
        place = place_of(config)
        assert place.state_dir is not None, "refused with the settings"
        return DirectoryDriver(place.state_dir, place.strays, app.start_seconds)
    if snapshot.driver == "http":
        return HttpDriver(app.address, snapshot.get, snapshot.put, app.start_seconds)
    if snapshot.driver == "command":
        environment = _environment(config)
        processes = processes_of(Path(config.data_dir))
        directory, enter = place_of(config).directory, functools.partial(enter_mounts, config)
        capture, restore = with_port(snapshot.capture, app.address), with_port(snapshot.restore, app.address)
        return CommandDriver(capture, restore, environment, processes, directory, enter, app.start_seconds)
    return None


def _environment(config: SidecarConfig) -> dict[str, str]:
    own = dict(zip(config.app.env, with_port(config.app.env.values(), config.app.address), strict=True))
    return child_environment(agreed_environment(config) | own)


def agreed_environment(config: SidecarConfig) -> dict[str, str]:
    """What a service is told; whatever could make copies differ by their surroundings is fixed."""
    host, port = split_address(config.app.address)
    own = {"OUTLIVE_STATE_DIR": str(state_dir)} if (state_dir := place_of(config).state_dir) else {}
    return {
        "HOST": host,
        "PORT": str(port),
        "APP_PORT": str(port),
        "UVICORN_HOST": host,
        "UVICORN_PORT": str(port),
        "OUTLIVE_REPLICA": f"r{config.replica}",
        "OUTLIVE_FRONT": _front_url(config.client),
        "PYTHONHASHSEED": "0",
        "TZ": "UTC",
        **own,
    }


def http_limits(config: SidecarConfig) -> HttpLimits:
    """The limits of the front door."""
    http = config.http
    return HttpLimits(
        request_line_bytes_max=http.request_line_bytes_max,
        head_bytes_max=http.head_bytes_max,
        fields_max=http.fields_max,
        body_bytes_max=http.body_bytes_max,
    )


class Shares(NamedTuple):
    """How many of each kind of connection there may be, so that file descriptors last for all of them."""

    connections: int
    refused: int
    passed: int
    tunnels: int


def shares(config: SidecarConfig, descriptors: int) -> Shares:
    """Share out what is left of `descriptors`, which is how many files this process may have open.

    Clients that are turned away hold one too until they are told. Where routes pass, so does the service's end.
    """
    kinds = 4 if any(route.mode == "pass" for route in config.routes) else 2
    share = max(1, (descriptors - limits.RESERVED_DESCRIPTORS) // kinds)
    return Shares(
        connections=min(config.http.connections_max, share),
        refused=min(limits.CONNECTIONS_REFUSED_MAX, share),
        passed=min(limits.PASS_CONNECTIONS_MAX, share),
        tunnels=min(limits.TUNNELS_MAX, share),
    )


def front(config: SidecarConfig, desk: AnswerDesk, share: Shares) -> HttpServer:
    """The front door."""
    options = FrontOptions(
        pseudonym=f"outlive-r{config.replica}".encode(),
        request_seconds=config.request_seconds,
        key_scope=tuple(config.http.key_scope),
        private=(config.snapshot.get, config.snapshot.put) if config.snapshot.driver == "http" else (),
        durability=b"" if config.storage == "sync" else config.storage.encode(),
    )
    http = config.http
    return HttpServer(
        Front(desk, route_policy(config.routes), options, asyncio.get_running_loop().time),
        ServerOptions(
            deadlines=Deadlines(
                head_seconds_max=http.head_seconds_max,
                body_seconds_max=http.body_seconds_max,
                idle_seconds_max=http.idle_seconds_max,
            ),
            connections_max=share.connections,
            refused_max=share.refused,
        ),
        http_limits(config),
    )


def copy_options(config: SidecarConfig, *, first_life: bool) -> CopyOptions:
    """What the settings say about a copy."""
    return CopyOptions(
        cluster=config.cluster,
        me=ReplicaId(config.replica),
        address=config.app.address,
        answers=Path(config.data_dir) / DIRECTORY_NAME,
        majority=MajorityOptions(
            wait=config.answers == "majority",
            noise=tuple(config.ignored_fields),
            copy_paths=copy_paths(config),
            first_life=first_life,
            says_when_loaded=bool(config.app.ready),
        ),
        http=http_limits(config),
        state=config.state,
        pipeline=config.app.pipeline,
        call_seconds=config.call_seconds,
        ready=config.app.ready,
    )


def copy(
    config: SidecarConfig, order: EmbeddedOrdering, mesh: Transport, share: Shares, observe: Callable[[float], None]
) -> Copy:
    """The copy of the service, and all that keeps it identical to the others."""
    options = copy_options(config, first_life=order.first_life)
    options = options._replace(passes_max=share.passed, tunnels_max=share.tunnels)
    if order.status().point:
        refuse_without_answers(options.answers)
    process = service(config)
    world = World(lambda: time.time_ns() // 1_000_000, random.SystemRandom())
    kept = saving(config)
    if kept is not None:
        guard_against_strangers(process, kept.driver, kept.read_back and kept.read_back.samples)
    if kept is None:
        Path(config.data_dir, grace.FILE_NAME).unlink(missing_ok=True)  # snapshots that come back get a new period
    if kept is None and not order.base.slot and (old := matching(Path(config.data_dir, "snapshots"), f"*{WHOLE}")):
        retire(old)  # a run without a driver may be the cure for what they lack
        log.warning("without a driver the log is executed, and old snapshots are moved to snapshots.unused")
    made = Copy(order, mesh, process, options, kept, world, observe)
    # Without a ledger, a later start would take it for lost.
    if not (order.status().point or made.majority.agreement.write_and_sync()):
        raise StorageBroken(f"the record of answers can't be written - {options.answers}", "check the disk")
    made.recovery.starter.can_be_emptied = place_of(config).uses_state_dir
    if config.state == "directory" and made.checkpoints:
        made.checkpoints.uses_state_dir = place_of(config).uses_state_dir
    if config.state == "volatile":
        process.watches_late_workers = True
        if made.checkpoints:
            made.checkpoints.has_new_worker = process.has_new_worker
    return made


def guard_against_strangers(process: ChildService, state: StateDriver, reads: Samples | None) -> None:
    """Have neither the state nor a client's read sent to another program on the service's port."""
    for client in (state, reads):
        if isinstance(client, HttpDriver | Samples):
            client.is_port_shared = process.is_port_shared


def copy_paths(config: SidecarConfig) -> re.Pattern[bytes] | None:
    """What matches the directory of any copy, given that of this one. It is cut out of answers before they are hashed.

    With mounts (`mounts.may_mount`) that is `/run/outlive`. Without, r2 in `/data/r2/place` has `/data/r1`, `/data/r2`
    and so on cut out. The operator has to see that they differ by the replica's name at most, or equal answers may get
    other digests. A throwaway copy cuts out more: see `stand_in.homes`.
    """
    if (own := place_of(config).directory) is None:
        return None
    home = re.escape(os.fsencode(own.parent if own.parent.name else own))  # never "/", which any text may hold
    name = b"r%d" % config.replica
    return re.compile(home.removesuffix(name) + REPLICA_NAME if home.endswith(b"/" + name) else home)


def saving(config: SidecarConfig) -> Saving | None:
    """How the service's state is kept, if the settings name a driver."""
    state = driver(config)
    if state is None:
        return None
    schedule = Schedule(ReplicaId(config.replica), config.snapshot.entries, config.snapshot.bytes)
    store = SnapshotStore(Path(config.data_dir) / "snapshots", config.cluster)
    stage = drill.stage(config, "read-back")  # one of its own, for a copy may restart during a drill
    kept = misread.KeptMisread(Path(config.data_dir) / misread.FILE_NAME, config.version, config.snapshot.ignore)
    read_back = None if stage is None else ReadBack(state, samples(config), stage, config.version, kept)
    if read_back is not None and kept.last_head:
        read_back.samples.pin(kept.last_head)
    return Saving(store, state, schedule, drill.stage(config, "drill"), read_back, config.version, _grace(config))


def _grace(config: SidecarConfig) -> grace.Grace | None:
    """Other settings may make another export of the same version."""
    how = config.snapshot
    export = shlex.join([config.version, how.driver, how.get, how.put, *how.capture, *how.restore])
    return grace.Grace(Path(config.data_dir) / grace.FILE_NAME, export, how.grace) if how.grace else None


def samples(config: SidecarConfig, next_routes: Sequence[RouteConfig] = ()) -> Samples:
    """Sample reads of the service, by the routes that it has now, and by the `next_routes` if there are any.

    A `contract` service gets none: one that is given up as too slow could store its index after a later write's.
    """
    policies = [route_policy(routes) for routes in (config.routes, next_routes)]

    def may_be_sent(head: bytes) -> bool:
        return config.state != "contract" and all(is_read(policy, head) for policy in policies)

    return Samples(config.app.address, config.snapshot.ignore, may_be_sent)


def _front_url(address: str) -> str:
    """Return where this machine finds our front: a service may bring commands of its own there to be ordered."""
    host, _, port = address.rpartition(":")
    return f"http://{ANY_ADDRESS.get(host, host)}:{port}"
