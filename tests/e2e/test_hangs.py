"""Hangs that the time limit of a write does not explain."""

import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.e2e.harness import Client, Clusters, eventually
from tests.e2e.test_operators import ITEMS, items, post

pytestmark = pytest.mark.slow


def test_a_client_that_polls_a_passed_route_hides_no_hang(clusters: Clusters, tmp_path: Path) -> None:
    settings = tmp_path / "outlive.toml"
    settings.write_text('request_seconds = 0.3\n[[routes]]\npath = "/"\nmode = "pass"\n')
    cluster = clusters.start((*ITEMS, "items"), "--replicas", "1", "-f", str(settings))
    url, pid = cluster.urls()[0], cluster.replica("r1").app_pid
    assert pid is not None
    os.kill(pid, signal.SIGSTOP)

    def is_answered() -> bool:
        with Client(url) as client:
            return client.ask("GET", "/").status == 200

    eventually(is_answered, 60, "the service is rebuilt")
    assert "it gives no sign of life" in cluster.log()


def test_a_request_that_drops_its_connection_and_hangs_is_set_aside(clusters: Clusters) -> None:
    cluster = clusters.start((*ITEMS, "items"), "--replicas", "1")
    assert post(cluster, "one") == 201
    assert post(cluster, "hang up") in (502, 504)
    eventually(lambda: "set aside" in cluster.log(), 60, "it is set aside")
    cluster.settled()
    assert (post(cluster, "two"), items(cluster)) == (201, ["one", "two"])
    assert cluster.log().count("service is rebuilt") == 1


def test_a_write_is_not_blamed_for_a_hang_that_began_before_it(clusters: Clusters) -> None:
    cluster = clusters.start((*ITEMS, "items"), "--ready", "/", "--call-seconds", "1")
    pids = [pid for name in ("r1", "r2", "r3") if (pid := cluster.replica(name).app_pid)]
    for pid in pids[1:]:
        os.kill(pid, signal.SIGSTOP)
    eventually(lambda: cluster.log().count("service is silent") >= 2, 20, "both are seen to hang")
    os.kill(pids[0], signal.SIGSTOP)
    assert post(cluster, "one") == 201


LOCKING = """
import http.server, os, threading
lock = threading.Lock()

class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        with lock:
            threading.Event().wait()

    def do_POST(self):
        with lock if self.rfile.read(int(self.headers["Content-Length"])) == b"locks" else threading.Lock():
            self.send_response(201)
            self.end_headers()

http.server.ThreadingHTTPServer(("127.0.0.1", int(os.environ["PORT"])), Handler).serve_forever()
"""


@pytest.mark.parametrize(("path", "kind"), [("/read", "read"), ("/passed", "passed call")])
def test_a_write_is_not_blamed_for_the_lock_of_a_call_that_was_given_up(
    clusters: Clusters, tmp_path: Path, path: str, kind: str
) -> None:
    settings = tmp_path / "outlive.toml"
    settings.write_text('call_seconds = 1\n[[routes]]\npath = "/passed"\nmode = "pass"\n')
    cluster = clusters.start((sys.executable, "-c", LOCKING), "--replicas", "1", "-f", str(settings))
    with Client(cluster.urls()[0]) as client:
        assert client.ask("GET", path).status == 504
    assert (post(cluster, "free"), post(cluster, "locks")) == (201, 201)
    assert f"a {kind} got no answer" in cluster.log()


ONE_AT_A_TIME = """
import os, time
from http.server import BaseHTTPRequestHandler, HTTPServer

class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    server_version, sys_version = "tiny", ""  # under its own name, it would get a new connection for each call

    def answer(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        time.sleep(0.1 if self.command == "POST" else 0)  # the next read connects before the export does
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    do_GET = do_POST = do_PUT = answer

HTTPServer((os.environ["HOST"], int(os.environ["PORT"])), Handler).serve_forever()
"""


def test_steady_reads_hold_no_export_up_at_a_server_of_one_connection(clusters: Clusters, tmp_path: Path) -> None:
    settings = tmp_path / "outlive.toml"
    settings.write_text('[snapshot]\ndriver = "http"\nentries = 1\n[[routes]]\npath = "/old"\nmode = "stale"\n')
    cluster = clusters.start((sys.executable, "-c", ONE_AT_A_TIME), "--replicas", "1", "-f", str(settings))
    with Client(cluster.urls()[0]) as writer, Client(cluster.urls()[0]) as reader, ThreadPoolExecutor() as pool:
        assert reader.ask("GET", "/old").status == 200
        written = pool.submit(writer.ask, "POST", "/")
        eventually(lambda: reader.ask("GET", "/old") and "index=1" in cluster.log(), 30, "it is taken, or fails", 0.01)
        assert written.result().status == 200
    assert "checkpoint failed" not in cluster.log()


ENDS_AT_A_DELETED_ITEM = """
let item = {name: "one"}
require("http").createServer(async (request, response) => {
  const body = Buffer.concat(await request.toArray())
  if (request.method == "DELETE") item = null
  if (request.method == "PUT") item = JSON.parse(body)
  response.end(request.url == "/name" ? item.name : JSON.stringify(item))
}).listen(process.env.PORT, process.env.HOST)
"""


def test_a_sample_read_that_has_come_to_end_the_service_costs_no_last_snapshot(clusters: Clusters) -> None:
    cluster = clusters.start(("node", "-e", ENDS_AT_A_DELETED_ITEM), "--replicas", "1", "--snapshot", "http")
    with Client(cluster.urls()[0]) as client:
        assert client.ask("GET", "/name").body == b"one"
        assert client.ask("DELETE", "/").status == 200
    assert cluster.stop() == 0
    assert "request=GET /name" in cluster.log()
    assert "the last snapshot was taken after all writes" in cluster.log()
