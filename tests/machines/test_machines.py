"""Three servers, set up by `outlive machines init` alone."""

import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest
from tests.e2e.harness import eventually
from tests.e2e.writer import Writer, read
from tests.faults import network
from tests.machines.servers import SWITCH, Server, make_switch
from tests.services.harness import ensure

from outlive.ops import tls

ROOT = Path(__file__).parents[2]
HOSTS = ("r1=10.0.0.1", "r2=10.0.0.2", "r3=10.0.0.3")
LEDGER = ("--", sys.executable, "ledger.py")


class Site:
    """An operator's machine, and the servers."""

    def __init__(self, home: Path, stack: ExitStack) -> None:
        self.home, self.stack = home, stack
        self.keys = home / "keys"
        self.servers: dict[int, Server] = {}

    def outlive(self, *words: object) -> str:
        return network.run(sys.executable, "-m", "outlive", *map(str, words))

    def init(self, *words: str) -> None:
        self.outlive("machines", "init", "--dir", self.keys, "--files", "data", *words)

    def install(self, number: int) -> Server:
        self.servers[number] = server = Server(number, Path(tempfile.mkdtemp(dir=self.home)))
        self.stack.callback(lambda: print(server.log()))
        self.stack.callback(server.die)
        server.shell(f"tar -C / -xf {self.keys}/r{number}.tar.gz")
        return server

    def ask(self, number: int, *words: str) -> str:
        return self.outlive(*words, "--admin", f"https://10.0.0.{number}:9000", "--tls", self.keys)

    def leader(self) -> int:
        self.ask(1, "wait", "--timeout", "60")
        rows = json.loads(self.ask(1, "status", "-o", "json"))["replicas"]
        return next(int(row["host"][-1]) for row in rows if row["role"] == "leader")

    def beside(self, *command: object) -> None:
        variables = {**os.environ, "HOME": str(self.home)}
        process = subprocess.Popen([*map(str, command)], env=variables, stderr=subprocess.DEVNULL)
        self.stack.callback(self.stack.enter_context(process).kill)


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    ensure("ip", "nft", "curl", "catatonit", "keepalived", "haproxy", "caddy", "datefudge", "systemd-analyze")
    (tmp_path / "bank" / "data").mkdir(parents=True)
    monkeypatch.chdir(tmp_path / "bank")
    shutil.copy(ROOT / "apps" / "counter" / "ledger.py", ".")
    with ExitStack() as stack:
        stack.callback(network.remove, SWITCH)
        make_switch()
        stack.enter_context(network.inside(SWITCH))
        yield Site(tmp_path, stack)


@contextmanager
def timed(what: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    print(f"FIGURE {what}: named after {time.monotonic() - began:.1f} s")


def test_a_client_that_knows_one_address_outlives_the_leaders_host(site: Site) -> None:
    site.init("--address", "10.0.0.100", *HOSTS, *LEDGER)
    for number in (1, 2, 3):
        site.install(number).start("outlive-bank")
        site.servers[number].start("outlive-bank-address")
    assert "outlive" not in site.servers[1].shell("systemd-analyze verify /etc/systemd/system/outlive-* 2>&1")
    lost = site.leader()
    with Writer("http://10.0.0.100:8000", patience=0.25) as writer:
        writer.goes_on()
        site.servers[lost].die()
        writer.goes_on()
        print(f"FIGURE longest gap, with the start of the service: {writer.longest_gap:.2f} s")
        assert writer.longest_gap < 8, "2 s and the start of the service, with room for a busy machine"
        site.install(lost).start("outlive-bank")
        site.ask(lost, "wait", "--timeout", "60")
        writer.goes_on()
    writer.assert_counted(read(f"http://10.0.0.{lost}:8000").value)
    assert "√ r4: ready" in site.ask(lost, "doctor")


def test_a_whole_project_is_replicated_under_its_own_path(site: Site) -> None:
    project = Path.cwd()
    (project / "start").write_text(f"cd {project} && exec {sys.executable} ledger.py\n")
    site.init("--files", ".", HOSTS[0], "--", "sh", "start")
    site.install(1).start("outlive-bank")
    site.leader()
    with Writer("http://10.0.0.1:8000") as writer:
        writer.goes_on()
    assert "ledger.db" in site.servers[1].shell("ls /var/lib/outlive/bank/data/files/image/data")
    assert not [*(project / "data").iterdir()]


def test_haproxy_caddy_and_the_redirect_lead_to_living_replicas(site: Site) -> None:
    site.init("--redirect", *HOSTS, *LEDGER)
    for number in (1, 2, 3):
        site.install(number).start("outlive-bank")
    lost = site.leader()
    site.beside("haproxy", "-f", ROOT / "deploy" / "haproxy.cfg")
    site.beside("caddy", "run", "--config", ROOT / "deploy" / "Caddyfile")
    other = site.servers[lost % 3 + 1]
    urls = ("http://127.0.0.1:8080", "http://127.0.0.1:8081", f"http://{other.host}:3000")
    with ExitStack() as stack:
        writers = [stack.enter_context(Writer(url)) for url in urls]
        for _ in range(2):
            for writer in writers:
                writer.goes_on()
            site.servers[lost].die()
    values = [answer.value for writer in writers for answer in writer.answers.values()]
    assert len(values) == len({*values}) <= read(urls[2]).value
    other.shell("pkill -KILL --newest --full 'outlive [s]erve'")  # it sees only its own processes
    other.says("outlive-bank has ended")
    assert other.shell("nft list ruleset") == ""
    powerless = f"setpriv --bounding-set=-net_admin {sys.executable} -m outlive redirect 1 2 2>&1 || true"
    assert "NET_ADMIN" in other.shell(powerless)


def test_a_closed_port_and_a_wrong_clock_are_named(site: Site) -> None:
    site.init(*HOSTS, *LEDGER)
    one, two, three = map(site.install, (1, 2, 3))
    two.shell("nft 'table inet wall { chain in { type filter hook input priority 0; tcp dport 7100 drop; }; }'")
    with timed("a closed peer port"):
        with timed("a clock an hour off"):
            one.start("outlive-bank")
            two.start("outlive-bank")
            three.start("outlive-bank", under="datefudge +1hour")  # under faketime, time.sleep fails
            one.says(r"10\.0\.0\.3 clock.*\+3[56]\d\d\.\d s from ours.*run NTP")
        one.says(r"10\.0\.0\.2.{1,7}7100.*firewall")
    eventually(lambda: "r1 does not reach r2 at 10.0.0.2:7100" in site.ask(1, "status"), 30, "status shows it")


def test_two_clusters_under_one_name_are_named(site: Site) -> None:
    for number in (1, 2):
        shutil.rmtree(site.keys, ignore_errors=True)
        site.init(*HOSTS, *LEDGER)
        site.install(number).start("outlive-bank")
    with timed("two clusters under one name"):
        site.servers[2].says(r"10\.0\.0\.1.*two clusters have one name")


def test_what_keeps_one_server_from_starting_is_named(site: Site) -> None:
    site.init(HOSTS[0], "--", "sleep", "100")
    with timed("a port that nobody listens on"):
        site.install(1).start("outlive-bank")
        site.servers[1].says("3000.*have it read HOST and PORT")
    site.servers[1].die()
    full = site.install(1)
    full.shell(
        "mkdir -p /var/lib/outlive; mount -t tmpfs -o size=1m a /var/lib/outlive; fallocate -l 1m /var/lib/outlive/a"
    )
    with timed("a full disk"):
        full.start("outlive-bank")
        full.says("× disk: 0 MiB are free.*make room")
        full.says("error: No space left")
    full.die()
    tls.renew(site.keys, days=-0.01)
    site.outlive("machines", "update", "--dir", site.keys)
    with timed("an expired certificate"):
        site.install(1).start("outlive-bank")
        site.servers[1].says("error: .*has expired.*outlive tls renew")
