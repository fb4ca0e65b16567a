"""Images and one cluster for all tests."""

from collections.abc import Iterator

import pytest
from tests.faults.network import inside
from tests.kubernetes.harness import Kube
from tests.kubernetes.images import build_all


@pytest.fixture(scope="session")
def images() -> None:
    build_all()


@pytest.fixture(scope="module")
def cluster(images: None, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kube]:
    """Four nodes: a replica whose node is lost needs another one."""
    kube = Kube(tmp_path_factory.mktemp("kubernetes") / "state")
    try:
        kube.script("up", "4")
        yield kube
    finally:
        kube.script("down")


@pytest.fixture
def kube(cluster: Kube, request: pytest.FixtureRequest) -> Iterator[Kube]:
    """The test runs in the cluster's network."""
    failed = request.session.testsfailed
    with inside(f"/proc/{cluster.init('control').pid}/ns/net"):
        yield cluster
    if request.session.testsfailed > failed:
        print(cluster.story())
