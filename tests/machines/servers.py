"""Servers 10.0.0.1 to 10.0.0.3 on one switch, each with its own network, processes, /etc, /var/lib and /run.

They run no systemd, which would take the machine over. `Server.start` executes a unit's lines as systemd would.
"""

import os
import re
import subprocess
from pathlib import Path

import psutil
from tests.e2e.harness import eventually
from tests.faults import network
from tests.faults.network import run

BOOT = """
for directory in /etc /var/lib; do
  mkdir -p "$0$directory" "$0$directory.work"
  mount -t overlay -o "lowerdir=$directory,upperdir=$0$directory,workdir=$0$directory.work" overlay $directory
done
mount -t tmpfs tmpfs /run
mount -t tmpfs tmpfs /dev/shm
mount -t tmpfs tmpfs /sys/fs/cgroup
echo up
exec catatonit -P
"""
SWITCH = f"{network.PREFIX}-{os.getpid()}-servers"
"""The namespace of the switch, and of clients, at 10.0.0.254."""


def make_switch() -> None:
    network.sweep()
    run("ip", "netns", "add", SWITCH)
    run("ip", "-n", SWITCH, "link", "add", "eth0", "address", "02:00:00:00:00:01", "type", "bridge")
    network.configure(SWITCH, "eth0", "10.0.0.254/24")


class Server:
    """One that has just been switched on, with an empty `disk`."""

    def __init__(self, number: int, disk: Path) -> None:
        self.host, self._cable, self._log = f"10.0.0.{number}", f"server{number}", disk / "log"
        apart = ("--mount", "--net", "--pid", "--fork", "--kill-child", "--mount-proc")
        self._processes = [subprocess.Popen(["unshare", *apart, "sh", "-ec", BOOT, disk], stdout=subprocess.PIPE)]
        assert self._processes[0].stdout is not None
        assert self._processes[0].stdout.readline() == b"up\n"
        (self._init,) = psutil.Process(self._processes[0].pid).children()
        self._enter = ["nsenter", "--target", str(self._init.pid), "--mount", "--net", "--pid", "sh", "-c"]
        run(
            "ip", "-n", SWITCH, "link", "add", self._cable, "type", "veth", "peer", "eth0", "netns", str(self._init.pid)
        )
        run("ip", "-n", SWITCH, "link", "set", self._cable, "master", "eth0", "up")
        self.shell(f"ip address add {self.host}/24 dev eth0 && ip link set eth0 up && ip link set lo up")
        self._log.touch()

    def shell(self, line: str) -> str:
        return run(*self._enter, line)

    def start(self, unit: str, under: str = "") -> None:
        """Start a unit once; `under` is a program that runs it."""
        keys = dict(re.findall(r"^(\w+)=\+?(.*)", self.shell(f"cat /etc/systemd/system/{unit}.service"), re.MULTILINE))
        lines = [
            f"cd {keys.get('WorkingDirectory', '/')}; mkdir -p /var/lib/{keys.get('StateDirectory', '')}",
            f"{keys.get('ExecStartPre', 'true')} && env {keys.get('Environment', '')} {under} {keys['ExecStart']}",
            f"{keys.get('ExecStopPost', 'true')}; echo {unit} has ended",
        ]
        with self._log.open("a") as log:
            self._processes.append(subprocess.Popen([*self._enter, "\n".join(lines)], stdout=log, stderr=log))

    def log(self) -> str:
        return self._log.read_text()

    def says(self, pattern: str) -> None:
        eventually(lambda: re.search(pattern, self.log()), 40, f"{self.host} says {pattern!r}")

    def die(self) -> None:
        """Lose the power: not even a reset leaves."""
        if self._processes:
            run("ip", "-n", SWITCH, "link", "delete", self._cable)
            self._init.kill()
        while self._processes:
            self._processes.pop().communicate()
