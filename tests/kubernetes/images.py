"""The images of the tests, built without a registry of images: `python -m tests.kubernetes.images`.

The bases are made here: Debian's packages with conda-forge's Python in /usr/local, and this machine's Node.
The others are built from the Containerfiles that ship.
"""

import os
import shutil
import tempfile
import zlib
from pathlib import Path

from tests.faults.network import run
from tests.services.harness import node_modules
from tests.services.subjects import CACHE

from outlive import __version__

HERE = Path(__file__).parent
ROOT = HERE.parents[1]
HOME = CACHE / "outlive-tests"
PYTHON, NODE = "localhost/python:3.15", "localhost/node:26"
DEBIAN, PAUSE, POCKETBASE, SERVICES = (f"localhost/{name}:1" for name in ("debian", "pause", "pocketbase", "services"))
OUTLIVE, COUNTER = (f"localhost/{name}:{__version__}" for name in ("outlive", "counter"))
TOOLS = ("podman", "podman-compose", "runc", "netavark", "aardvark-dns", "iptables", "catatonit", "mmdebstrap")
CLUSTER = ("kubernetes", "containerd", "containernetworking-plugins", "nft", "ip", "openssl")
SETTINGS = (f"CONTAINERS_CONF={HERE / 'containers.conf'}", f"CONTAINERS_STORAGE_CONF={HOME / 'storage.conf'}")
"""For `env`: podman keeps nothing among the machine's own images."""
LENT = ("/etc/pip.conf", "/etc/ssl/certs/ca-certificates.crt")
"""A build reaches the registries of packages as this machine does."""


def podman(*words: object, text: str = "") -> str:
    return run("env", *SETTINGS, "podman", *map(str, words), text=text)


def build(name: str, file: Path, context: Path) -> None:
    lent = [f"--volume={path}:{path}:ro" for path in LENT if os.path.exists(path)]
    bases = f"--build-arg=BASE={PYTHON}", f"--build-arg=NODE={NODE}"
    podman("build", "--network=host", "--pull-never", *bases, *lent, "-f", file, "-t", name, context)


def build_of(name: str, base: str, files: dict[str, Path], last_line: str = "") -> None:
    """Build an image that adds some files to another."""
    with tempfile.TemporaryDirectory() as context:
        for to, source in files.items():
            Path(context, "files", to).parent.mkdir(parents=True, exist_ok=True)
            run("cp", "-aL", str(source), f"{context}/files/{to}")
        Path(context, "Containerfile").write_text(f"FROM {base}\nCOPY files /\n{last_line}")
        build(name, Path(context, "Containerfile"), Path(context))


def build_python() -> None:
    if podman("images", "--quiet", f"--filter=reference={PYTHON}"):
        return
    with tempfile.TemporaryDirectory() as work:
        slim = [f"--dpkgopt=path-exclude=/usr/share/{name}/*" for name in ("doc", "locale", "man")]
        run("mmdebstrap", "--variant=apt", "--dpkgopt=force-unsafe-io", *slim, "bookworm", f"{work}/debian.tar")
        podman("import", f"{work}/debian.tar", DEBIAN)
        where = f"--prefix={work}/local", "--relocate-prefix=/usr/local"
        run("micromamba", "create", "--quiet", "--yes", *where, "--channel=conda-forge", "python=3.15", "pip")
        Path(work, "Containerfile").write_text(f"FROM {DEBIAN}\nCOPY local /usr/local\n")
        build(PYTHON, Path(work, "Containerfile"), Path(work))


def build_all() -> None:
    """Build what has changed, and leave archives for the nodes."""
    run(str(ROOT / ".ci" / "ensure"), *TOOLS, *CLUSTER, "pocketbase")
    store = (
        f'driver = "overlay"\ngraphroot = "{HOME}/podman"\nrunroot = "/run/outlive-tests/{zlib.crc32(bytes(HOME))}"\n'
    )
    (HOME / "storage.conf").write_text(f"[storage]\n{store}")
    build_python()
    build_of(NODE, "scratch", {"usr/local/bin/node": Path(run("node", "--print", "process.execPath").strip())})
    build(OUTLIVE, ROOT / "deploy" / "Containerfile", ROOT)
    build(COUNTER, ROOT / "apps" / "counter" / "Containerfile", ROOT / "apps" / "counter")
    build_of(SERVICES, COUNTER, {"app/k8shmir.js": HERE / "apps" / "k8shmir.js", "app/node_modules": node_modules()})
    program, migration = CACHE / "chat-servers" / "pocketbase", HERE / "apps" / "1_tasks.js"
    build_of(POCKETBASE, "scratch", {"pocketbase": program, "pb_migrations/1_tasks.js": migration})
    build_of(PAUSE, "scratch", {"pause": Path("/usr/bin/catatonit")}, 'ENTRYPOINT ["/pause", "-P"]')
    shutil.rmtree(HOME / "images", ignore_errors=True)
    (HOME / "images").mkdir()
    podman(
        "save", "--multi-image-archive", "--output", HOME / "images" / "all.tar", OUTLIVE, SERVICES, POCKETBASE, PAUSE
    )


if __name__ == "__main__":
    build_all()
