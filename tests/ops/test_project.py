"""What of a user's project copies of a service find, and what is refused."""

import os
import shutil
import socket
import subprocess
import sys
from pathlib import Path

import pytest

from outlive import limits
from outlive.errors import Misuse, StorageBroken
from outlive.ops.project import Project, moved
from outlive.ops.rundir import RunDirectory


@pytest.fixture
def project(tmp_path: Path) -> Path:
    project = tmp_path / "project"
    project.mkdir()
    write(project, "app.py", "data/todo.db")
    return project


def write(directory: Path, *names: str) -> None:
    """Write files that hold their own names."""
    for name in names:
        path = directory / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(name)


def copied(project: Path) -> dict[str, str]:
    """Copy the project, and return what is in the copy: files with their contents, links with where they lead."""
    to = project.parent / "copy"
    Project(project, large=False).copy(to)
    found = {}
    for path in sorted(to.rglob("*")):
        if path.is_symlink():
            found[str(path.relative_to(to))] = f"-> {path.readlink()}"
        elif path.is_file():
            found[str(path.relative_to(to))] = path.read_text()
    return found


def test_files_are_copied_and_an_earlier_copy_is_gone(project: Path) -> None:
    (project / "empty").mkdir()
    assert copied(project) == {"app.py": "app.py", "data/todo.db": "data/todo.db"}
    assert (project.parent / "copy" / "empty").is_dir()
    (project / "app.py").unlink()
    assert copied(project) == {"data/todo.db": "data/todo.db"}


def test_libraries_are_linked_at_any_depth(project: Path) -> None:
    write(project, ".venv/bin/python", "web/node_modules/express/index.js", "venv")
    assert copied(project) == {
        ".venv": f"-> {project}/.venv",
        "app.py": "app.py",
        "data/todo.db": "data/todo.db",
        "venv": "venv",
        "web/node_modules": f"-> {project}/web/node_modules",
    }


def test_what_is_no_part_of_the_service_is_left_out(project: Path) -> None:
    before = copied(project)
    write(project, ".git/HEAD", "__pycache__/app.pyc", "data/.pytest_cache/x")
    os.mkfifo(project / "pipe")
    with socket.socket(socket.AF_UNIX) as listener:
        listener.bind(str(project / "socket"))
        assert copied(project) == before


def test_what_decides_how_the_service_behaves_has_a_digest(project: Path) -> None:
    write(project, ".env", ".idea/workspace.xml", "web/.next/build", "node_modules/express/index.js")
    write(project, ".app.py.swp", "app.py~", "data/#notes#", ".#app.py", "data/.DS_Store")
    before = Project(project, large=False).copy(project.parent / "copy")
    assert before.keys() == {".env", "app.py", "data/todo.db", "web/"}
    (project / "app.py").write_text("other")
    after = Project(project, large=False).copy(project.parent / "copy")
    assert {name for name in after if after[name] != before[name]} == {"app.py"}


def test_a_data_directory_in_the_project_is_not_copied_into_itself(project: Path) -> None:
    before = copied(project)
    directory = RunDirectory(project / "state" / "runs")
    directory.claim()
    directory.cluster(1, "sync", "paxos")
    write(directory.path, "r1/place/app.py")
    assert copied(project) == before
    with pytest.raises(Misuse, match="a run keeps its data in the working directory"):
        Project(directory.path, large=False)
    directory.release()


def test_links_stay_within_the_copy_or_become_what_they_lead_to(project: Path) -> None:
    write(project.parent, "elsewhere/notes.db", "elsewhere/deep/file")
    (project / "data" / "current").symlink_to("todo.db")
    (project / "whole").symlink_to(project / "data" / "todo.db")
    (project / "later").symlink_to("data/later.db")
    (project / "notes.db").symlink_to("../elsewhere/notes.db")
    (project / "deep").symlink_to(project.parent / "elsewhere" / "deep")
    (project / "up").symlink_to("..")
    (project / "nowhere").symlink_to("/nowhere")
    found = copied(project)
    assert {name: found[name] for name in ("data/current", "whole", "later")} == {
        "data/current": "-> todo.db",
        "whole": "-> data/todo.db",
        "later": "-> data/later.db",
    }
    assert (found["notes.db"], found["deep/file"]) == ("elsewhere/notes.db", "elsewhere/deep/file")
    assert found["up/elsewhere/notes.db"] == "-> ../../notes.db"
    assert {name: found[name] for name in found if name.startswith("up/project")} == {"up/project": "-> .."}
    assert "nowhere" not in found


def test_two_ways_to_one_file_still_lead_to_one(project: Path) -> None:
    """Else what the service writes by one name is not found by the other."""
    write(project.parent, "shared/up/photo", "shared/note", "project/releases/1/app.py", "project/releases/data")
    (project.parent / "current").symlink_to(project)
    links = {
        "by-alias": f"{project.parent}/current/data",
        "newest": "releases/1",
        "beside-newest": "newest/../data",
        "up": "../shared/up",
        "data/up": "../../shared/up",
        "photo": "../shared/up/photo",
        "../shared/up/note": "../note",
    }
    for name, target in links.items():
        (project / name).symlink_to(target)
    copied(project)
    copy = project.parent / "copy"
    for one, other in [("by-alias", "data"), ("beside-newest", "releases/data"), ("up/photo", "data/up/photo")]:
        assert (copy / one).samefile(copy / other)
    assert (copy / "photo").samefile(copy / "up/photo")
    assert (copy / "up/note").read_text() == "shared/note"
    assert all((copy / name).resolve().is_relative_to(copy) for name in links if not name.startswith(".."))


def test_what_a_run_prints_is_no_part_of_the_service(project: Path) -> None:
    """As with `nohup`, or `outlive run >run.log`."""
    script = "import sys; from tests.ops.test_project import *; copied(Path(sys.argv[1]))"
    with (project / "run.log").open("wb") as log:
        subprocess.run([sys.executable, "-c", script, project], stdout=log, check=True)
    assert not (project.parent / "copy" / "run.log").exists()
    assert (project.parent / "copy" / "app.py").exists()


def test_a_large_project_is_refused_by_the_names_of_what_is_large(
    project: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(limits, "PROJECT_BYTES_MAX", 3 << 20)
    for name, size in (("data/films", 2), ("dump", 3)):
        (project / name).write_bytes(bytes(size << 20))
    with pytest.raises(Misuse, match=r"more than 3 MiB to copy .*: dump \(3 MiB\), data \(2 MiB\).* - .* add --copy"):
        Project(project, large=False)
    Project(project, large=True).copy(project.parent / "copy")
    assert (project.parent / "copy" / "dump").stat().st_size == 3 << 20


def test_a_home_is_copied_only_on_demand_and_the_root_never(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(project / "me"))
    for root in (project, project / "me"):
        with pytest.raises(Misuse, match=r"not of .* - start in the service's own directory, or add --copy"):
            Project(root, large=False)
    Project(project, large=True)
    with pytest.raises(Misuse, match=r"own directory$"):
        Project(Path("/"), large=True)


def test_a_full_disk_is_no_misuse(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whoever ends for misuse is not started again, though there may be room by then."""
    monkeypatch.setattr(shutil, "copyfile", lambda source, to: Path("/dev/full").write_bytes(b"a"))
    with pytest.raises(StorageBroken, match="No space left"):
        Project(project, large=False).copy(project.parent / "copy")


def test_what_can_not_be_read_is_named(project: Path) -> None:
    seen = Project(project, large=False)
    (project / "app.py").unlink()
    with pytest.raises(Misuse, match=r"can't be copied: No such file or directory - .*app\.py"):
        seen.copy(project.parent / "copy")


def test_variables_lead_into_the_place(project: Path) -> None:
    """So does the import of a package that is installed in editable mode, by way of a file that names its directory."""
    ours = {"HOME": "/h", "DB": f"sqlite:///{project}/todo.db", "PYTHONPATH": "/lib"}
    always = {"PWD": "PLACE", "PYTHONDONTWRITEBYTECODE": "1", "DB": "sqlite:///PLACE/todo.db"}
    assert Project(project, large=False).variables(ours, "PLACE", "app") == always
    packages = project / ".venv" / "lib" / "python3.13" / "site-packages"
    packages.mkdir(parents=True)
    (packages / "my.pth").write_text(f"import os\n/elsewhere\n{project}/src\n")
    found = Project(project, large=False)
    assert found.variables(ours, "PLACE", "app") == always | {"PYTHONPATH": "/lib:PLACE/src"}
    assert found.variables({}, "PLACE", "app")["PYTHONPATH"] == "PLACE/src"
    (project / "node_modules" / "app-root-path").mkdir(parents=True)
    assert found.variables({}, "PLACE", "app")["APP_ROOT_PATH"] == "PLACE"


@pytest.mark.parametrize(
    ("installed", "program"), [("shop", "shop"), ("python3", "./start"), ("shop", "cd .;env A=1 shop")]
)
def test_a_package_that_setuptools_finds_by_a_hook_is_imported_from_the_place(
    project: Path, installed: str, program: str
) -> None:
    """The environment is outside the project, as Poetry and conda have it."""
    environment = project.parent / "environment"
    write(environment, f"bin/{installed}")
    (environment / "bin" / installed).chmod(0o755)
    finder = environment / "lib" / "python3.11" / "site-packages" / "__editable___shop_1_0_finder.py"
    finder.parent.mkdir(parents=True)
    finder.write_text(f"MAPPING: dict[str, str] = {{'shop': '{project}/shop', 'other': '/elsewhere/other'}}\n")
    found = Project(project, large=False).variables({"PATH": f"{environment}/bin"}, "PLACE", program)
    assert found["PYTHONPATH"] == "PLACE"


def test_workspaces_lead_into_the_copy_and_libraries_do_not(project: Path) -> None:
    modules = project / "node_modules"
    write(project, "packages/store/cli.js")
    write(modules, "express/index.js", "@types/node/index.d.ts", ".bin/tsc", "@shop/theme/index.js")
    (modules / "@shop" / "store").symlink_to("../../packages/store")
    (modules / ".bin" / "store").symlink_to("../@shop/store/cli.js")
    assert {name: link for name, link in copied(project).items() if name.startswith("node_modules")} == {
        "node_modules/.bin/store": "-> ../../packages/store/cli.js",
        "node_modules/.bin/tsc": f"-> {modules}/.bin/tsc",
        "node_modules/@shop/store": "-> ../../packages/store",
        "node_modules/@shop/theme": f"-> {modules}/@shop/theme",
        "node_modules/@types": f"-> {modules}/@types",
        "node_modules/express": f"-> {modules}/express",
    }
    version = Project(project, large=False).copy(project.parent / "copy")
    assert not [name for name in version if name.startswith("node_modules")], "libraries are not compared"


def test_paths_into_the_project_lead_into_the_place(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("HOME", str(tmp_path))
    for text, told in {
        f"{tmp_path}/a.b/app.py": "PLACE/app.py",
        f"--db=sqlite:///{tmp_path}/a.b": "--db=sqlite:///PLACE",
        f"{tmp_path}/a.b/.venv/bin:/bin": "PLACE/.venv/bin:/bin",
        f"{tmp_path}/a.b-2/app.py": f"{tmp_path}/a.b-2/app.py",
        f"{tmp_path}/acb/app.py": f"{tmp_path}/acb/app.py",
        f"/mnt{tmp_path}/a.b/app.py": f"/mnt{tmp_path}/a.b/app.py",
        f"-f{tmp_path}/a.b/entries": "-fPLACE/entries",
        "../a.b/db": "PLACE/db",
        "--db=~/a.b/db": "--db=PLACE/db",
        "~/a.bc/db": "~/a.bc/db",
        "../lib/app.py": f"{tmp_path}/lib/app.py",
        "app.py": "app.py",
    }.items():
        assert moved(text, tmp_path / "a.b", "PLACE") == told


def test_a_link_that_leads_elsewhere_makes_another_version(project: Path) -> None:
    versions = []
    for target in ("app.py", "data"):
        (project / "current").symlink_to(target)
        versions.append(Project(project, large=False).copy(project.parent / "copy"))
        (project / "current").unlink()
    assert versions[0] != versions[1]


def test_a_path_may_enter_the_project_by_a_link(tmp_path: Path) -> None:
    (tmp_path / "current").symlink_to(tmp_path / "2")
    assert moved(f"sqlite:///{tmp_path}/current/data", tmp_path / "2", "/PLACE") == "sqlite:////PLACE/data"
    (tmp_path / "data").symlink_to("2/data")
    assert moved(f"{tmp_path}/data/db", tmp_path / "2", "/PLACE") == "/PLACE/data/db"
    assert moved(out := f"{tmp_path}/current/../shared", tmp_path / "2", "/PLACE") == out


def test_the_host_in_a_url_is_not_the_project() -> None:
    assert moved("http://app:80/ file:///app/a", Path("/app"), "/PLACE") == "http://app:80/ file:///PLACE/a"


@pytest.mark.parametrize("url", ["http://[::1]/app", "postgres://u:p@/app?host=/run", "postgresql+psycopg:///app"])
def test_nor_is_what_follows_an_odd_host(url: str) -> None:
    assert moved(f"{url} @/app/flags", Path("/app"), "/PLACE") == f"{url} @/PLACE/flags"


def test_the_url_of_a_socket_may_have_a_password() -> None:
    assert moved("redis+unix://u:p@/app/redis.sock", Path("/app"), "/PLACE") == "redis+unix://u:p@/PLACE/redis.sock"


@pytest.mark.parametrize("prefix", ["usr/local", "user"])
def test_a_package_may_be_installed_beside_the_system_python(project: Path, prefix: str) -> None:
    write(project.parent, "usr/bin/python3", pth := f"{prefix}/lib/python3.11/dist-packages/shop.pth")
    (project.parent / "usr/bin/python3").chmod(0o755)
    (project.parent / pth).write_text(f"{project}/src\n")
    variables = {"PATH": f"{project.parent}/usr/bin", "PYTHONUSERBASE": f"{project.parent}/user"}
    assert Project(project, large=False).variables(variables, "PLACE", "python3")["PYTHONPATH"] == "PLACE/src"


def test_a_second_link_to_the_replicated_files_leads_to_the_working_copy(tmp_path: Path) -> None:
    root, volume = tmp_path / "release", tmp_path / "volume"
    (volume / "uploads").mkdir(parents=True)
    (root / "public").mkdir(parents=True)
    (root / "store").symlink_to(volume)
    (root / "public" / "uploads").symlink_to(volume / "uploads")
    Project(root, large=False, files=root / "store").copy(tmp_path / "place")
    assert (tmp_path / "place" / "public" / "uploads").resolve() == tmp_path / "work" / "uploads"


def test_the_right_to_execute_and_empty_directories_belong_to_a_version(tmp_path: Path) -> None:
    root = tmp_path / "mine"
    for name in ("archive", ".idea"):
        (root / name).mkdir(parents=True)
    (root / "hook").touch(0o755)
    before = Project(root, large=False).copy(tmp_path / "copy")
    (root / "hook").chmod(0o700)
    assert Project(root, large=False).copy(tmp_path / "copy") == before
    (root / "hook").chmod(0o600)
    for name in ("archive", ".idea"):
        (root / name).rmdir()
    after = Project(root, large=False).copy(tmp_path / "copy")
    assert {name for name in before if before[name] != after.get(name)} == {"archive/", "hook"}


@pytest.mark.parametrize(("files", "links"), [("var/data", ["real/data"]), ("data", ["data", "real/data"])])
def test_each_link_to_the_working_copy_is_known(tmp_path: Path, files: str, links: list[str]) -> None:
    """If the service replaced one that is not, its writes there would be acknowledged and lost."""
    (tmp_path / "real" / "data").mkdir(parents=True)
    (tmp_path / "var").symlink_to("real")
    (tmp_path / "data").symlink_to("real/data")
    assert Project(tmp_path, large=False, files=tmp_path / files).links_to_work == links


@pytest.mark.parametrize("way", ["../outside", ".tools/lib", ".tools", ".tools/lib/rules.py"])
def test_what_a_visible_link_leads_to_belongs_to_the_version(project: Path, way: str) -> None:
    """What is outside is copied under its first name, and hidden ones come first."""
    write(project, "../outside/rules.py", ".tools/.cache/x")
    (project / ".tools" / "lib").symlink_to("../../outside")
    (project / ".tools" / "loop").symlink_to(".")
    (project / "lib").symlink_to(way)
    digests = Project(project, large=False).copy(project.parent / "copy")
    assert ".tools/lib/rules.py" in digests
    assert ".tools/.cache/x" not in digests


def test_a_hidden_link_on_the_way_makes_another_version(project: Path) -> None:
    write(project, "v1/app.py", "v2/app.py", ".deploy/notes")
    (project / "current").symlink_to(".deploy/live")
    (live := project / ".deploy" / "live").symlink_to("../v1")
    before = Project(project, large=False).copy(project.parent / "copy")
    assert Project(project, large=False).copy(project.parent / "other") == before
    live.unlink()
    live.symlink_to("../v2")
    assert Project(project, large=False).copy(project.parent / "copy") != before


@pytest.mark.parametrize(
    ("command", "file", "counts"),
    [
        ("node .dist/server/index.mjs", ".dist/chunks/rules.mjs", True),
        ("uvicorn --app-dir=/srv/shop/web/.dist app:app", "web/.dist/app.py", True),
        ("perl -I.build app.pl", ".build/App.pm", True),
        ("node .dist/index.mjs", ".dist/.cache/x", False),
        ("python app.idea ../x .", ".idea/workspace.xml", False),
    ],
)
def test_a_hidden_directory_counts_if_the_command_names_it(
    project: Path, command: str, file: str, counts: bool
) -> None:
    write(project, file)
    assert (file in Project(project, large=False).copy(project.parent / "copy", command.split())) == counts


@pytest.mark.parametrize(
    ("given", "expected"),
    [
        ("--db=../shop/store/db", "--db=/place/store/db"),
        ("sqlite:///../shop/db", "sqlite:////place/db"),
        ("../bin/py app.py http://example.org/api/", "/srv/www/bin/py app.py http://example.org/api/"),
        ("../templates/", "/srv/www/templates/"),
        ("../a:../../b", "/srv/www/a:/srv/b"),
        ("../shop/data/.{port}.db", "/place/data/.{port}.db"),
        ("http://localhost:{port}/srv/www/shop/state", "http://localhost:{port}/srv/www/shop/state"),
        ("${PATH:+$PATH:}/srv/www/shop/bin", "${PATH:+$PATH:}/place/bin"),
        ("python ${HOME_DIR:-/srv/www/shop}/app.py", "python ${HOME_DIR:-/place}/app.py"),
        ("-w -I/srv/www/shop/lib '-I/srv/www/shop/more'", "-w -I/place/lib '-I/place/more'"),
        ("/mnt/disk-a/srv/www/shop {port}-a/srv/www/shop", "/mnt/disk-a/srv/www/shop {port}-a/srv/www/shop"),
        ("DB=/srv/www//shop/a.db", "DB=/place/a.db"),
        ("--root /srv/www/shop/..", "--root /srv/www"),
        ("/srv/www/shop/data/../../other", "/srv/www/other"),
        ("--cache=../cache", "--cache=../cache"),
        ("cd web && node ../shop/server.js", "cd web && node ../shop/server.js"),
        ("/srv/www/shop@shared/x", "/srv/www/shop@shared/x"),
    ],
)
def test_only_the_paths_in_a_text_are_changed(given: str, expected: str) -> None:
    assert moved(given, Path("/srv/www/shop"), "/place") == expected


@pytest.mark.parametrize("parent", ["my apps", "me@corp", "c++ (old)"])
@pytest.mark.parametrize("text", ["%s", "--app=%s/app.py", "/bin/env python '%s/app.py' /var/x", "/lib:%s/src:/usr"])
def test_a_link_to_the_project_may_have_any_name(project: Path, parent: str, text: str) -> None:
    link = project.parent / parent / "current"
    link.parent.mkdir()
    link.symlink_to(project)
    assert moved(text % link, project, "/place") == text % "/place"


@pytest.mark.parametrize("text", ["python ${APP:-%s}/app.py", "-w -I%s/lib"])
def test_a_link_to_the_project_may_follow_an_option_or_be_a_default(project: Path, text: str) -> None:
    (link := project.parent / "current").symlink_to(project)
    assert moved(text % link, project, "/place") == text % "/place"


def test_a_path_does_not_run_on_into_later_words(project: Path) -> None:
    text = "cd %s/web/src && python ../../app.py"
    assert moved(text % project, project, "/place") == text % "/place"


def redirected(project: Path) -> Project:
    hook = project / ".venv" / "lib" / "python3.11" / "site-packages" / "_editable_impl_shop.py"
    hook.parent.mkdir(parents=True, exist_ok=True)
    hook.write_text(f"F.install()\nF.map_module('shop', '{project}/src/shop/__init__.py')")
    return Project(project, large=False)


def test_a_package_that_hatch_redirects_is_imported_from_the_place(project: Path) -> None:
    assert redirected(project).variables({}, "PLACE", "app")["PYTHONPATH"] == "PLACE/src"


@pytest.mark.parametrize(
    "command",
    [
        "python -I a.py --lang python",
        "sh -c python -I a.py | python log.py",
        ".venv/bin/python3.11 -X dev -uE a.py",
        "env python3 -Im shop",
    ],
)
def test_a_python_that_would_import_the_users_own_source_is_refused(project: Path, command: str) -> None:
    Project(project, large=False).refuse_live_imports(command.split())
    for other in ("python a.py -I", "python -m shop -E", "perl -I lib a.pl"):
        redirected(project).refuse_live_imports(other.split())
    with pytest.raises(Misuse, match="with -I or -E"):
        redirected(project).refuse_live_imports(command.split())


def test_so_is_a_script_that_asks_for_one(project: Path) -> None:
    (project / "serve").write_text("#!/usr/bin/python3 -E\n")
    with pytest.raises(Misuse, match="with -I or -E"):
        redirected(project).refuse_live_imports([f"{project}/serve", "--lang", "python"])


@pytest.mark.parametrize("start", ["{dir}", '"{dir}"', '"$STATE"', "${STATE}", "$(pwd)", '"$(pwd)"', "~"])
def test_the_end_of_another_path_is_not_the_project(start: str) -> None:
    assert moved(f'cp {start}/app/db -t"/app"', Path("/app"), "/place") == f'cp {start}/app/db -t"/place"'


@pytest.mark.parametrize("way", ["namespace", "relative", "through a link", "symlink"])
def test_other_editable_packages_are_imported_from_the_place_too(project: Path, way: str) -> None:
    (packages := project / ".venv" / "lib" / "python3.11" / "site-packages").mkdir(parents=True, exist_ok=True)
    (project.parent / "current").symlink_to(project)
    if way == "namespace":
        (packages / "__editable___shop_finder.py").write_text(f"MAPPING = {{'acme.shop': '{project}/src/acme/shop'}}")
    elif way == "symlink":
        (packages / "shop").symlink_to(project / "src" / "shop")
    else:
        (packages / "shop.pth").write_text("../../../../src" if way == "relative" else f"{project.parent}/current/src")
    assert Project(project, large=False).variables({}, "PLACE", "app")["PYTHONPATH"] == "PLACE/src"


def test_a_program_of_the_project_may_be_linked_onto_the_path(project: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (project / "app.py").chmod(0o755)
    (project.parent / "shop").symlink_to(project / "app.py")
    monkeypatch.setenv("PATH", f"{project.parent}:{project}", prepend=":")
    programs = map(Project(project, large=False).program, ("shop", "app.py", "sh"))
    assert [moved(program, project, "/place") for program in programs] == ["/place/app.py", "app.py", "sh"]


@pytest.mark.parametrize("name", ["shop data", "shop~old"])
def test_a_neighbour_whose_name_starts_like_the_projects_stays_outside(tmp_path: Path, name: str) -> None:
    root, beside = tmp_path / "shop", tmp_path / name
    for directory in (root, beside):
        directory.mkdir()
    assert moved(f"--seed={beside}/seed", root, "/place") == f"--seed={beside}/seed"
    assert moved(f"cp -r {root} data", root, "/place") == "cp -r /place data"


@pytest.mark.parametrize("hidden", [".build@2", ".v1.0+7", ".my build"])
def test_a_hidden_directory_that_the_command_names_may_have_any_name(tmp_path: Path, hidden: str) -> None:
    (built := tmp_path / "shop" / hidden).mkdir(parents=True)
    (built / "app.js").touch()
    digests = Project(built.parent, large=False).copy(tmp_path / "copy", ["node", f"{hidden}/app.js"])
    assert [*digests] == [f"{hidden}/app.js"]


def test_a_directory_counts_as_empty_if_nothing_in_it_is_compared(tmp_path: Path) -> None:
    (tmp_path / "shop/mail/inbox/.drafts").mkdir(parents=True)
    (tmp_path / "shop/mail/inbox/.DS_Store").touch()
    assert Project(tmp_path / "shop", large=False).copy(tmp_path / "copy") == {"mail/inbox/": "empty"}


@pytest.mark.parametrize("command", ["node ${OUT:-.build}/app.js", "perl -wI.build app.pl", "node linked.js"])
def test_code_that_is_imported_from_a_hidden_directory_is_compared(project: Path, command: str) -> None:
    write(project, ".build/app.js", ".build/library")
    if "linked" in command:
        (project / "linked.js").symlink_to(".build/app.js")
    assert ".build/library" in Project(project, large=False).copy(project.parent / "copy", command.split())


@pytest.mark.parametrize("name", ["pages", "."])
def test_a_directory_has_the_same_time_in_each_run(project: Path, name: str) -> None:
    write(project, "pages/index.html")
    os.utime(project / name, (1, 1))
    Project(project, large=False).copy(project.parent / "copy")
    assert (project.parent / "copy" / name).stat().st_mtime == 1


def test_a_path_that_goes_through_the_project_to_a_neighbour_stays_with_that(tmp_path: Path) -> None:
    (root := tmp_path / "shop").mkdir()
    assert moved(f"{root}/../venv/bin:{root}/../shop/bin", root, "/place") == f"{tmp_path}/venv/bin:/place/bin"
