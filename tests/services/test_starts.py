"""Services that listen before they are ready, and one that replaces the process that held its state."""

import json
import signal
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import psutil
import pytest
from tests.e2e.harness import Answer, Client, Cluster, PersistentClient, eventually, kill
from tests.replica.parts import free_address
from tests.services.harness import UVICORN, Services, ensure, is_ready, kill_in_turn, listens, state, states

from outlive import limits
from outlive.ops.layout import foreign_files

WRITES = 50


def fill(cluster: Cluster, path: str) -> None:
    with PersistentClient(cluster.urls()) as client:
        for _ in range(WRITES):
            assert client.write(path, None).status < 300


def test_a_service_is_awaited_where_it_says_that_it_is_ready(services: Services) -> None:
    warehouse = services.uvicorn("warehouse", "--ready", "/health")
    fill(warehouse, "/stock/bolt")
    kill_in_turn(warehouse, lambda: states(warehouse, "/stock") == [{"bolt": WRITES}] * 3)


def test_a_copy_that_only_loads_yet_gives_no_answers(services: Services) -> None:
    """Not told of /health, its replay ends in 503 where the others answered 201: it may stay away, but not be wrong."""
    warehouse = services.uvicorn("warehouse")
    eventually(lambda: all(answer.status == 200 for answer in warehouse.ask_apps("/health")), 10, "all have loaded")
    fill(warehouse, "/stock/bolt")
    warehouse.kill("r2", "app")
    started: set[int | None] = set()
    with Client(warehouse.replica("r2").client_url) as client:

        def answered_or_tried_again() -> Answer | None:
            started.add(warehouse.replica("r2").app_pid)
            answer = client.ask("GET", "/stock")
            return answer if answer.status == 200 or len(started - {None}) > 2 else None

        answer = eventually(answered_or_tried_again, 30, "r2 answers, or is rebuilt again")
    assert answer.status == 503 or answer.body == b'{"bolt":%d}' % WRITES


def test_writes_outlive_a_restart_of_everything_though_all_copies_load_at_once(services: Services) -> None:
    """Each answers 503 to what it is to execute again: all agree, and still it is not what was answered before."""
    warehouse = services.uvicorn("warehouse")
    eventually(lambda: all(answer.status == 200 for answer in warehouse.ask_apps("/health")), 10, "all have loaded")
    fill(warehouse, "/stock/bolt")
    assert warehouse.stop() == 0
    assert states(services.uvicorn("warehouse"), "/stock") == [{"bolt": WRITES}] * 3


def test_writes_wait_until_the_copies_have_loaded(services: Services) -> None:
    """All of them answer 503 at first, and could agree on that. One that loads later than the others is rebuilt."""
    warehouse = services.uvicorn("warehouse")
    fill(warehouse, "/stock/bolt")
    eventually(lambda: states(warehouse, "/stock") == [{"bolt": WRITES}] * 3, 60, "all copies hold the writes")


@pytest.mark.slow
@pytest.mark.timeout(240)
@pytest.mark.long(short_form="test_writes_outlive_a_restart_of_everything_though_all_copies_load_at_once")
def test_copies_that_load_for_long_come_back_after_all_have_died(services: Services) -> None:
    """Nobody has told when they are ready, and no copy is left that knows more."""
    slow = ("env", "LOADING_TENTHS=70", *UVICORN, "warehouse:app")
    warehouse = services.start(slow, project=services.project("warehouse.py"))
    eventually(lambda: all(answer.status == 200 for answer in warehouse.ask_apps("/health")), 30, "all have loaded")
    fill(warehouse, "/stock/bolt")
    for name in ("r1", "r2", "r3"):
        warehouse.kill(name, "app")
    eventually(lambda: states(warehouse, "/stock") == [{"bolt": WRITES}] * 3, 90, "all copies hold the writes again")
    warehouse.wait_ready()
    fill(warehouse, "/stock/bolt")


def test_a_worker_that_was_replaced_is_a_service_that_died(services: Services) -> None:
    """gunicorn starts another one at once, which is empty; the process that Outlive started lives on."""
    command = (sys.executable, "-m", "gunicorn", "-w", "1", "-b", "127.0.0.1:{port}", "tally:app")
    tally = services.start(command, project=services.project("tally.py"))
    assert "several workers" not in tally.log()
    fill(tally, "/")
    (worker,) = psutil.Process(tally.replica("r2").app_pid).children()
    kill(worker.pid)
    eventually(lambda: not worker.is_running(), 5, "the worker is gone")
    eventually(lambda: all_listen(tally) and states(tally, "/") == [WRITES] * 3, 20, "r2 holds the state again")
    tally.settled()


def test_the_answer_of_the_worker_that_replaced_it_reaches_nobody(services: Services) -> None:
    """A call waits at the listening socket, which outlives the worker. Its sidecar stalls until the new one answers."""
    command = (sys.executable, "-m", "gunicorn", "-w", "1", "-b", "127.0.0.1:{port}", "tally:app")
    tally = services.start(command, "--replicas", "1", project=services.project("tally.py"))
    fill(tally, "/")
    assert ask_across_a_new_worker(tally, "GET").status == 503
    assert ask_across_a_new_worker(tally, "POST").body == b"%d" % (WRITES + 1)


BEHIND_NGINX = """
cat >nginx.conf <<END
daemon off; master_process off; pid nginx.pid; events {{}}
http {{
  access_log off; client_body_temp_path t; proxy_temp_path t; fastcgi_temp_path t; uwsgi_temp_path t; scgi_temp_path t;
  server {{
    listen 127.0.0.1:$PORT; location / {{ proxy_pass http://{backend}; }}
    error_page 502 = @starting; location @starting {{ return 444; }}
  }}
}}
END
PATH=$PATH:/usr/sbin nginx -e stderr -p "$PWD" -c nginx.conf &
exec {python} -m gunicorn -w 1 -b {backend} tally:app
"""


@pytest.mark.slow
def test_nor_does_it_through_a_proxy_whose_connection_outlives_the_worker(services: Services) -> None:
    ensure("nginx")
    backend = free_address()
    command = ("sh", "-c", BEHIND_NGINX.format(backend=backend, python=sys.executable))
    tally = services.start(command, "--replicas", "1", "--ready", "/", project=services.project("tally.py"))
    fill(tally, "/")
    assert ask_across_a_new_worker(tally, "GET", f"http://{backend}").status == 503
    assert ask_across_a_new_worker(tally, "POST", f"http://{backend}").body == b"%d" % (WRITES + 1)


def ask_across_a_new_worker(tally: Cluster, method: str, backend: str = "") -> Answer:
    eventually(lambda: states(tally, "/") == [WRITES] and is_ready(tally.replica("r1")), 20, "the copy is whole")
    replica, path = tally.replica("r1"), "/" + "x" * 1000
    sidecar = psutil.Process(replica.sidecar_pid)
    (worker,) = (child for child in psutil.Process(replica.app_pid).children() if child.name() != "nginx")
    with Client(replica.client_url) as client, ThreadPoolExecutor(1) as pool:
        assert client.ask("GET", "/").status == 200  # a proxy keeps this connection
        worker.suspend()
        asked = pool.submit(client.ask, method, path)
        eventually(lambda: unread_bytes(backend or replica.app_url) > len(path), 5, "the call waits")
        sidecar.suspend()
        try:
            kill(worker.pid)
            eventually(lambda: state(replica, "/") is not None, 20, "the new worker has answered")
        finally:
            sidecar.resume()
        return asked.result()


def unread_bytes(url: str) -> int:
    """Return how much has come to a port that nobody has read yet, see proc_net(5)."""
    rows = (line.split() for line in Path("/proc/net/tcp").read_text().splitlines())
    return sum(int(row[4][9:], 16) for row in rows if row[1].endswith(f":{urlsplit(url).port:04X}"))


def test_no_worker_outlives_its_sidecar_to_store_half_of_a_body(services: Services, tmp_path: Path) -> None:
    """It would store the index too, and a `contract` service is believed."""
    command = (sys.executable, "-m", "gunicorn", "-c", "uploads.py", "-b", "127.0.0.1:{port}", "uploads:app")
    uploads = services.start(command, "--state", "contract", project=services.project("uploads.py"))
    victim, other = uploads.replica("r2"), uploads.replica("r1")
    busy = tmp_path / str(urlsplit(victim.app_url).port)
    busy.touch()
    with PersistentClient([other.client_url]) as client:
        stored = json.loads(client.write("/", b"x" * limits.BODY_BYTES_MAX, X_Busy=str(tmp_path)).body)
    eventually(lambda: unread_bytes(victim.app_url), 5, "a part of the body waits")
    uploads.kill("r2", "sidecar")
    busy.unlink()
    uploads.wait_ready()
    assert states(uploads, "/") == [stored] * 3


def test_several_workers_are_warned_of(services: Services) -> None:
    """Each has a state of its own. All copies may answer writes alike, and reads still miss them."""
    command = (sys.executable, "-m", "uvicorn", "--workers", "2", "--port", "{port}", "bank:app")
    bank = services.start(command, project=services.project("bank.py"))
    eventually(lambda: "the service has several workers" in bank.log(), 5, "the log says so")
    eventually(lambda: "several workers" in bank.cli("status").stdout, 20, "status says so")


def test_a_service_that_other_machines_may_reach_is_warned_of(services: Services) -> None:
    run = services.start(
        ("sh", "-c", f"exec {sys.executable} -m http.server $PORT"), project=services.project("bank.py")
    )
    eventually(lambda: run.log().count("past this replica") == 3, 5, "each replica says so once")


def test_files_above_the_working_directory_are_warned_of(services: Services) -> None:
    """No rebuild resets them, so a replay would write there a second time."""
    command = ("sh", "-c", f"mkdir -p ../uploads && exec {sys.executable} -m http.server $PORT")
    run = services.start(command, project=services.project("bank.py"))
    assert "r1/uploads in the data directory" in run.cli("status").stdout
    assert foreign_files(run.data_dir / "r2") == ["uploads"]


def test_no_snapshot_is_taken_of_a_worker_that_came_later(services: Services) -> None:
    """As in a graceful reload, the old one lives and is busy, so the empty one would be asked."""
    command = (sys.executable, "-m", "gunicorn", "-w", "1", "-b", "127.0.0.1:{port}", "tally:app")
    tally = services.start(command, "--snapshot", "http", project=services.project("tally.py"))
    started = time.monotonic() + limits.WORKERS_START_SECONDS
    fill(tally, "/")
    master = psutil.Process(tally.settled().replicas[1].app_pid)
    eventually(lambda: time.monotonic() > started, 5, "its start is over")
    with Client(tally.replica("r2").app_url) as slow:
        slow.connection.send(b"GET / HTTP/1.1\r\n")
        master.send_signal(signal.SIGTTIN)
        eventually(lambda: states(tally, "/")[1] == 0, 20, "the new worker answers")
        eventually(lambda: "the service has several workers" in tally.log(), 5, "the log says so")
        tally.stop()
    tally = services.start(command, "--snapshot", "http", project=services.project())
    assert states(tally, "/") == [WRITES] * 3


def all_listen(cluster: Cluster) -> bool:
    return all(listens(replica.app_url) for replica in cluster.status().replicas)
