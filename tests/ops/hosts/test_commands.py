"""Wrong input to the verbs for hosts: one line, with the way out. What they do right is in tests/machines."""

import subprocess
import tarfile
import tomllib
from pathlib import Path

import pytest
from tests.ops.conftest import Outlive

HOST = '[host]\ncluster = "bank"\nname = "127.9.9.9"\nhosts = ["127.9.9.9"]\n'
LOCAL = HOST + 'listen = "127.9.9.9"\n'


@pytest.mark.parametrize(
    ("words", "settings", "said"),
    [
        ("serve -- true", "", "`outlive machines init` writes them"),
        ("serve -- true", HOST, "would talk in the clear"),
        ("serve -- true", "port = 9001\n" + LOCAL, "given twice"),
        ("serve -- no-such", LOCAL, "no such program: no-such"),
        ("serve -- true", 'data_dir = "state"\n' + LOCAL, "overlaps with"),
        ("serve -- true", 'data_dir = ".."\n' + LOCAL, "overlaps with"),
        ("serve -- true", 'files = "."\n' + LOCAL + 'mounted = "/usr"', "is not mounted at /usr"),
        ("machines init -- true", "", "no list of servers"),
        ("machines init a=x b=x c=y -- true", "", "name each once"),
        ("machines init a=x:22 -- true", "", "without a port"),
        ("machines init a=x", "", "no service to run"),
        ("machines init --address far a=x -- true", "", "no IPv4 address"),
        ("machines init --name a/b a=x -- true", "", "can't be part of a unit's name"),
        ("machines update", "", "no plan"),
        ("install volume", "", "run this command in its image"),
    ],
)
def test_wrong_input(outlive: Outlive, words: str, settings: str, said: str) -> None:
    Path("outlive.toml").write_text(settings)
    done = outlive(*words.split())
    assert (done.code, done.err.count("\n")) == (2, 1), done.err
    assert said in done.err


def test_a_later_server_knows_the_others_and_no_archive_has_the_authority(outlive: Outlive) -> None:
    assert outlive("machines", "init", "a=x", "b=y", "c=z", "--", "env", "A=1", "true").code == 0
    with tarfile.open(outlive("machines", "update", "b=v", "d=w").out.split()[-1]) as archive:
        assert [Path(name).name for name in archive.getnames() if name.endswith(".key")] == ["replica.key"]
        file = archive.extractfile("etc/outlive/project/outlive.toml")
        assert file is not None
        settings = tomllib.load(file)
    assert settings["command"] == ["env", "A=1", "true"]
    assert (settings["host"]["name"], settings["host"]["hosts"]) == ("w", ["x", "v", "z", "w"])


def test_a_second_init_fits_the_running_cluster_unless_it_is_another_project(
    outlive: Outlive, home: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    directory = Path(outlive("machines", "init", "a=x", "b=y", "--", "true").out.split()[0]).parent
    authority = (directory / "ca.pem").read_bytes()
    archive = outlive("machines", "init", "a=x", "--", "false").out.strip()
    subprocess.run(["tar", "-xf", archive, f"--one-top-level={home / 'server'}"], check=True)
    assert (home / "server/etc/outlive/project/tls/ca.pem").read_bytes() == authority
    assert tomllib.loads((home / "server/etc/outlive/project/outlive.toml").read_text())["command"] == ["false"]
    assert not [*directory.glob("b.*")]
    renamed = outlive("machines", "init", "--name", "shop", "--dir", str(directory), "a=x", "--", "true")
    assert "belongs to cluster project" in renamed.err
    Path("outlive.toml").write_text('storage = "async"')
    assert "keeps its `storage`, which was sync" in outlive("machines", "init", "a=x", "--", "true").err
    assert outlive("tls", "init", "bank", "--dir", str(home / "keys")).code == 0
    assert "is there already" in outlive("machines", "init", "--dir", str(home / "keys"), "a=x", "--", "true").err
    (other := home / "other" / "project").mkdir(parents=True)
    monkeypatch.chdir(other)
    assert "give another --name" in outlive("machines", "init", "a=x", "--", "true").err


def test_a_data_directory_with_other_files_is_left_alone(outlive: Outlive, home: Path) -> None:
    (home / "srv" / "app" / "code").mkdir(parents=True)
    Path("outlive.toml").write_text('data_dir = "../srv"\n' + LOCAL)
    assert "holds somebody else's files" in outlive("serve", "--", "true").err
    assert [path.name for path in (home / "srv").rglob("*")] == ["app", "code"]
