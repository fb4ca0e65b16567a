"""The Helm chart on a real cluster. The last test destroys a node."""

import itertools
import json
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.e2e.harness import PersistentClient
from tests.e2e.writer import Writer, read
from tests.kubernetes import images
from tests.kubernetes.harness import Kube, Release, eventually

pytestmark = pytest.mark.timeout(900, func_only=True)  # the images may have to be built first

LOST_AFTER = 8
TASKS = "/api/collections/tasks/records"
POCKETBASE = {
    "image": images.POCKETBASE,
    "command": ["/pocketbase", "serve", "--dir=/pb_data", "--http=127.0.0.1:8090"],
    "port": 8090,
    "files": "/pb_data",
    "test": {"write": TASKS, "body": '{"title": "0"}', "read": TASKS},
}
COUNTER = {
    "image": images.SERVICES,
    "command": ["node", "app.js"],
    "port": 3000,
    "settings": '[snapshot]\ndriver = "http"\nentries = 200\ngrace = 0',
}
K8SHMIR = COUNTER | {"command": ["node", "k8shmir.js"], "settings": 'state = "contract"', "redirect": True}


def test_wrong_values_are_named(kube: Kube) -> None:
    release = Release(kube, "wrong", **POCKETBASE | {"command": ["pocketbase"], "replicas": 1})
    began = time.monotonic()
    eventually(lambda: "error: no such program: pocketbase" in str(release.pods()), 60, "the pod's status says why")
    print(f"FIGURE an image without the command: named after {time.monotonic() - began:.1f} s")
    with pytest.raises(AssertionError, match="'file' not allowed"):
        release.helm("upgrade", file="/pb_data")
    release.uninstall()


def send(url: str, steps: tuple[int, ...], count: int = 250, midway: Callable[[], None] = lambda: None) -> int:
    """Change the counter by these steps in turn; return their sum."""
    client, sent = PersistentClient([url]), [*itertools.islice(itertools.cycle(steps), count)]
    for number, step in enumerate(sent):
        if number == count // 2:
            midway()
        assert client.write("/integer", {"op": "INC" if step > 0 else "DEC", "value": abs(step)}).status == 201
    client.close()
    return sum(sent)


def test_the_five_tests_of_k8shmir_and_then_other_numbers_of_replicas(kube: Kube) -> None:
    """Its clients dial two pods at the service's own port."""
    release = Release(kube, "k8shmir", **K8SHMIR, replicas=2)
    release.whole(2)
    urls = one, two = [f"http://{pod['status']['podIP']}:3000" for pod in release.pods().values()]

    def kill_service() -> None:
        release.sidecar("k8shmir-1").children()[0].kill()

    def kill_sidecar() -> None:
        release.sidecar("k8shmir-1").kill()

    tests: list[list[Callable[[], int]]] = [
        [lambda: send(one, (2, -1, 3), 3)],
        [lambda: send(one, (3, -2)), lambda: send(two, (4, -7))],
        [lambda: send(one, (7, -11), midway=kill_service)],
        [lambda: send(one, (7, -11), midway=kill_sidecar)],
        [lambda: send(one, (7, -11), midway=kill_service), lambda: send(two, (13, -3))],
    ]
    total = 0
    for clients in tests:
        with ThreadPoolExecutor() as threads:
            total += sum(threads.map(lambda client: client(), clients))
        assert [read(url).value for url in urls] == [total, total]
    for count, members in ((3, {"r1", "r2", "r3"}), (1, {"r1"}), (2, {"r1", "r4"})):
        release.kubectl(f"scale statefulset k8shmir --replicas={count}")
        assert {row["name"] for row in release.whole(count)} == members
        assert read(release.url).value == total
    assert_no_second_cluster(release)
    release.uninstall()


def assert_no_second_cluster(release: Release) -> None:
    """The first pod comes back alone and empty, while the second one's claim has the data."""
    release.kubectl("scale statefulset k8shmir --replicas=0")
    release.kubectl("delete pvc data-k8shmir-0")
    release.kubectl("scale statefulset k8shmir --replicas=1")
    eventually(lambda: release.pods().get("k8shmir-0", {}).get("status", {}).get("phase") == "Running", 120, "it runs")
    eventually(lambda: "data-k8shmir-1 may hold the data" in release.kubectl("logs k8shmir-0"), 120, "it waits")


@pytest.mark.long(short_form="test_nothing_is_lost_with_pods_a_cable_and_a_node")
def test_a_bad_rollout_costs_no_member_and_a_dead_kubelet_does(kube: Kube) -> None:
    release = Release(kube, "stuck", **COUNTER, lostAfter=LOST_AFTER)
    members = {row["name"] for row in release.whole()}
    total = send(release.url, (1,), 3)
    release.helm("upgrade", resources={"requests": {"cpu": "1000"}})
    eventually(lambda: "Unschedulable" in str(release.pods().get("stuck-2")), 60, "the last pod fits on no node")
    until = time.monotonic() + 2 * LOST_AFTER
    while time.monotonic() < until:
        total += send(release.url, (1,), 3)
    release.helm("upgrade")
    assert {row["name"] for row in release.whole()} == members

    node = release.node("stuck-2")
    with kube.without_kubelet(node):
        eventually(
            lambda: release.pods().get("stuck-2", {}).get("spec", {}).get("nodeName", node) != node, 300, "it moves"
        )
        assert len({row["name"] for row in release.whole()} - members) == 1
    assert read(release.url).value == total
    release.uninstall()


def titles(url: str) -> list[int]:
    pages = (json.loads(read(url, f"{TASKS}?perPage=500&page={page}").body)["items"] for page in itertools.count(1))
    return [int(task["title"]) for tasks in itertools.takewhile(bool, pages) for task in tasks]


def test_nothing_is_lost_with_pods_a_cable_and_a_node(kube: Kube) -> None:
    releases = tasks, counter = [
        Release(kube, name, **values, lostAfter=25) for name, values in (("tasks", POCKETBASE), ("counter", COUNTER))
    ]
    for release in releases:
        release.whole()
    for line in tasks.notes.splitlines():
        if line.startswith("  ") and "port-forward" not in line:
            said = kube(line)
    assert "the write has outlived tasks-" in said
    with Writer(tasks.url, TASKS, lambda number: {"title": str(number)}) as one, Writer(counter.url) as two:
        for release, writer in ((tasks, one), (counter, two)):
            writer.goes_on()
            release.kubectl(f"delete pod {release.leader()}")

        tasks.whole()
        kube(f"ip link set {(node := counter.node(counter.leader()))} down")
        until = time.monotonic() + 30
        while time.monotonic() < until:
            one.goes_on()
            two.goes_on()
        kube(f"ip link set {node} up")

        kube(f"kubectl wait --for=condition=Ready node/{node} --timeout=120s")
        members = {release: {row["name"] for row in release.whole()} for release in releases}
        node = tasks.node(tasks.leader())
        hit = [release for release in releases if node in map(release.node, release.pods())]
        kube.destroy(node)
        began = time.monotonic()
        for release in hit:
            assert len({row["name"] for row in release.whole()} - members[release]) == 1
        print(f"FIGURE lost members replaced after {time.monotonic() - began:.0f} s")
        for release, writer in ((tasks, one), (counter, two)):
            writer.goes_on()
            print(f"FIGURE {release.name}: {len(writer.answers)} writes, longest gap {writer.longest_gap:.1f} s")
    kept = titles(tasks.url)
    assert len(kept) == len({*kept})
    assert one.answers.keys() <= {*kept}
    for pod in counter.pods().values():
        two.assert_counted(read(f"http://{pod['status']['podIP']}:15080").value)
