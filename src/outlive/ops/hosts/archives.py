"""What `outlive machines` writes: one archive for each server, to be unpacked at its root.

    etc/outlive/NAME/outlive.toml, tls/     its settings and its certificate
    etc/systemd/system/outlive-NAME.service
    etc/outlive/NAME/keepalived.conf, and outlive-NAME-address.service, if there is an address that follows the leader

An archive holds no entry for a directory: unpacking would change who owns /etc.
"""

import io
import ipaddress
import sys
import tarfile
import time
from collections.abc import Iterable
from importlib import resources
from pathlib import Path

import msgspec

from outlive.config import RunConfig
from outlive.durable import replace_file
from outlive.errors import Misuse
from outlive.ops import tls
from outlive.paths import exists
from outlive.strict_toml import dump
from outlive.transport.tls import TlsFiles

PLAN = "plan.json"


class Plan(msgspec.Struct, frozen=True, kw_only=True):
    """All that the archives are made of, kept beside them."""

    name: str
    hosts: dict[str, str]
    """By the name of their archive."""
    run: RunConfig
    user: str
    workdir: str
    path: str
    """The variable PATH."""
    python: str = sys.executable
    address: str = ""
    interface: str = ""
    redirect: bool = False


def load(directory: Path) -> Plan:
    """Return the plan in a directory. Raises Misuse."""
    try:
        return msgspec.json.decode((directory / PLAN).read_bytes(), type=Plan)
    except (OSError, msgspec.MsgspecError) as error:
        raise Misuse(f"no plan - {directory}", "name the --dir that `outlive machines init` wrote") from error


def refuse_misfit(plan: Plan, directory: Path) -> None:
    """Raise Misuse unless the cluster whose plan is in this directory can go on by the new one."""
    old = load(directory)
    if (old.name, old.workdir) != (plan.name, plan.workdir):
        what = f"belongs to cluster {old.name} of {old.workdir} - {directory}"
        raise Misuse(what, "give another --name and --dir; to change that cluster, run this there, with its name")
    before, now = (
        {"storage": run.storage, "consensus": run.consensus, "files": bool(run.files)} for run in (old.run, plan.run)
    )
    if changed := [key for key in now if now[key] != before[key]]:
        what = (
            f"a cluster keeps its `{changed[0]}`, which was {getattr(old.run, changed[0]) or 'not set'} - {directory}"
        )
        raise Misuse(what, "set it as before; if no server has started yet, delete that directory")


def write(plan: Plan, directory: Path, new: Iterable[str]) -> list[Path]:
    """Write the plan and every archive; return those. The hosts of `new` labels get a certificate first."""
    for label in new:
        for old in TlsFiles.of(directory, label)[1:]:
            old.unlink(missing_ok=True)
        tls.add_host(directory, label, [plan.hosts[label], *filter(None, [plan.address])])
    for label in plan.hosts:
        replace_file(directory / f"{label}.tar.gz", _pack(_files(plan, label, directory), plan.user), 0o600)
    for label in load(directory).hosts.keys() - plan.hosts.keys() if exists(directory / PLAN) else ():
        for file in (directory / f"{label}.tar.gz", *TlsFiles.of(directory, label)[1:]):
            file.unlink(missing_ok=True)
    replace_file(directory / PLAN, msgspec.json.encode(plan))
    return [directory / f"{label}.tar.gz" for label in plan.hosts]


def _files(plan: Plan, label: str, directory: Path) -> dict[str, str]:
    home, unit = f"etc/outlive/{plan.name}", f"etc/systemd/system/outlive-{plan.name}"
    settings = _settings(plan, label)
    certificates = zip(settings.host.certificates, TlsFiles.of(directory, label), strict=True)
    files = {str(to.relative_to("/")): source.read_text() for to, source in certificates}
    files[f"{home}/outlive.toml"] = dump(settings)
    files[f"{unit}.service"] = _filled("outlive.service", plan, redirect=_redirect(plan))
    if plan.address:
        router = ipaddress.ip_address(plan.address).packed[-1] or 255  # unique on the network, as the address is
        files[f"{home}/keepalived.conf"] = _filled("keepalived.conf", plan, router=router, port=plan.run.admin_port + 1)
        files[f"{unit}-address.service"] = _filled("address.service", plan)
    return files


def _settings(plan: Plan, label: str) -> RunConfig:
    names = {"cluster": plan.name, "name": plan.hosts[label], "hosts": [*plan.hosts.values()]}
    host = msgspec.structs.replace(plan.run.host, tls=f"/etc/outlive/{plan.name}/tls", **names)
    return msgspec.structs.replace(plan.run, host=host, data_dir=f"/var/lib/outlive/{plan.name}")


def _redirect(plan: Plan) -> str:
    """Return lines of a unit. With "+" systemd runs them as root, and ExecStopPost also follows a crash."""
    command = f'+"{plan.python}" -P -m outlive redirect {plan.run.app_port} {plan.run.port}'
    return f"ExecStartPre={command}\nExecStopPost={command} --undo\n" if plan.redirect else ""


def _filled(template: str, plan: Plan, **more: object) -> str:
    text = resources.files("outlive.ops.hosts").joinpath(template).read_text()
    return text.format(**msgspec.structs.asdict(plan) | more)


def _pack(files: dict[str, str], user: str) -> bytes:
    packed = io.BytesIO()
    with tarfile.open(fileobj=packed, mode="w:gz") as archive:
        for name, text in files.items():
            entry = tarfile.TarInfo(name)
            entry.size, entry.mtime = len(text.encode()), int(time.time())
            if name.endswith((".key", ".toml")):  # a command line may hold secrets
                entry.mode, entry.uname = 0o600, user
            archive.addfile(entry, io.BytesIO(text.encode()))
    return packed.getvalue()
