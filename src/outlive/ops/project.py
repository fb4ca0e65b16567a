"""The user's project as copies of a service find it: copied when a run begins, and never written to.

    copied      the files below the working directory. A link that leads out of it is replaced by what it leads to;
                a second link to the same leads to that copy
    linked      .venv, venv and node_modules: large, and bound to their path. Copies read the user's own, but for
                packages of the project itself that are installed there
    left out    .git, __pycache__, Python's caches, what runs keep, files that our own output goes to, sockets,
                pipes and devices, and links to nothing outside

Each copy of the service gets a place of its own made from this copy before it starts (`replica/place.py`), so that what
the user edits meanwhile changes none of them. Paths into the project, on the command line and in the environment, lead
into that place instead.

It refuses a working directory that is hardly a project: `/`, a home, and more than PROJECT_BYTES_MAX.
"""

import contextlib
import errno
import itertools
import os
import re
import shutil
import stat
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from outlive import limits
from outlive.addresses import split_address
from outlive.config import PROJECT_FILE
from outlive.durable import as_text, below, file_hash, remove_tree
from outlive.errors import Misuse, StorageBroken
from outlive.ops.rundir import is_run_directory
from outlive.paths import exists, is_dir, is_file, is_symlink, matching
from outlive.replica.place import CACHE

WORK = "work"
"""A replica's working copy of replicated files, beside the place of its service."""
LINKED = frozenset({".venv", "venv", "node_modules"})
PATH_START = r"""(?:(?<![\w.-])(?<!:/)|(?<=:-)|(?<=(?<![^\s'"=])-[A-Za-z]))"""
"""Not within a name or a URL's `//`. A path may follow `:-` in a shell's default, or a short option such as `-I`."""
ABSOLUTE = re.compile(PATH_START + r"(?<!})/[\w.-]+(?:/+[\w.-]+)*")
ODD_ABSOLUTE = re.compile(PATH_START + r"(?<!})(?:/[^/:;=\n'\"]*[^/:;=\s'\"])+")
"""With spaces and signs in its names. It may run on into the next word, so it can't replace the one above."""
CLIMBING = re.compile(r"(?:(?<![\w./}-])|(?<=:///))\.\.(?=/)(?:/+[^\s/:;,?&|<>'\"]+)*")
EXPANDED = r"""(?:\$\w+|\w}|\))["']?|~|(?<!unix)(?<!socket)://[^\s/]*[@\]]|(?:postgres|mysql)[\w+]*://"""
"""The end of a placeholder, of what a shell expands, or of a URL's host. A slash after that starts no path here."""
NOT_COMPARED = re.compile(r"(?:^|/)(?:\.[^/]*/|(?:[^/]+~|#[^/]+#|\.#[^/]+|\.[^/]+\.sw[o-p]|\.DS_Store)$)")
"""Found in the name of what lies in a hidden directory, and of an editor's backup, lock or swap file."""
AS_A_NAME = r"(?:(?<![\w.])| -\w+)%s(?![\w.-])"
"""Finds a name in a command. Also as the value of a short option, as in `perl -wI.build`, and in `${OUT:-.build}`."""
LEFT_OUT = re.compile(rf"\.git|{CACHE.pattern}")

PACKAGES = "lib/python*/*-packages/*"
PTH_FILES = "lib/python*/*-packages/*.pth"
"""Each line names a directory to import from, or is code that we leave alone (Python's `site` module)."""
FINDERS = "lib/python*/*-packages/__editable___*_finder.py"
"""What setuptools installs instead where a project has no `src`: it names each package and module by its path."""
REDIRECTORS = "lib/python*/*-packages/_editable_impl_*.py"
"""What Hatch and PDM install on request: it names each module by its file, and each package by its `__init__.py`."""
IGNORES_VARIABLES = re.compile(r"(?:^|[\s/])python[\d.]*(?: -[XW] \S+| -[^cm\s]\S*)* -[bBdOPqsSuv]*[EI]")
QUOTED_PATH = re.compile(r"'(/[^']+)'")
NAMED_PATH = re.compile(rf"'([^']+)': {QUOTED_PATH.pattern}")

_NO_SUCH_OWNER = (errno.EPERM, errno.EINVAL, errno.ENOTSUP, errno.ENOSYS)
"""We are not root, this user namespace lacks that user, or the file system has no owners."""

Inode = tuple[int, int]


class Part(NamedTuple):
    """A file, a directory or a link of the project."""

    name: str
    """Its path below the project."""
    source: Path
    link: str | None
    """Where it leads to, if it is to be a link."""


class Project:
    """The directory that a run was started in."""

    def __init__(self, root: Path, *, large: bool, files: Path | None = None, linked: Path | None = None) -> None:
        """Look through it. Raises Misuse if it is no project; what is only too `large` is taken if the user says so.

        In the place of `files`, each copy finds a link to its own working copy of them. What is linked is below
        `linked` where the service runs, if not below `root`.
        """
        self.root = root
        self.whole = files == root
        """All of it is replicated."""
        self._files = files
        self._linked = linked or root
        if is_run_directory(root):
            raise Misuse(f"a run keeps its data in the working directory - {root}", "give it a --data-dir of its own")
        if root == Path("/") or (Path.home().is_relative_to(root) and not large):
            way_out = "start in the service's own directory" + ("" if root == Path("/") else ", or add --copy")
            raise Misuse(f"every copy of the service gets a copy of the working directory, but not of {root}", way_out)
        self._ours = {_inode(os.fstat(number)) for number in (1, 2)}
        """Files that our own output goes to: `outlive run >run.log` does not make the log a part of the service."""
        self._first_names = {os.path.realpath(root): root}
        """By its real path, where each file and directory was first met."""
        try:
            self._parts = tuple(self._limited(large=large))
        except OSError as error:
            raise _unreadable(error) from error

    @property
    def link_to_files(self) -> str:
        """The name by which a copy leads to the replicated files; empty if they are elsewhere."""
        return next((part.name for part in self._parts if part.source == self._files), "")

    @property
    def links_to_work(self) -> list[str]:
        """All names that lead straight to the working copy. Links of the user's may give the files several."""
        return [part.name for part in self._parts if part.link == _to_work(part.name)]

    def copy(self, to: Path, command: Sequence[str] = ()) -> dict[str, str]:
        """Copy it to `to`, which is replaced, and return digests of what decides how the service behaves, by name.

        Libraries are not among them, nor our settings, nor what editors and tools leave behind, unless the `command`
        names its directory. Raises Misuse when a file can't be read.
        """
        remove_tree(to)
        to.mkdir()
        digests, directories = {}, []
        try:
            for name, source, link in self._parts:
                is_library = not LINKED.isdisjoint(Path(name).parts)
                if link is not None:
                    (to / name).symlink_to(link)
                    if not is_library and source != self._files:  # as in current -> releases/2
                        digests[as_text(name)] = f"link to {as_text(link)}"
                elif is_dir(source):
                    (to / name).mkdir()
                    directories.append((source, to / name))
                    if not is_library:  # a service may store only where it finds the directory
                        digests[f"{as_text(name)}/"] = "empty"
                else:
                    shutil.copyfile(source, to / name)
                    _copy_metadata(source, to / name)
                    digests[as_text(name)] = _digest(to / name)
            for source, copy in reversed(directories):
                _copy_metadata(source, copy)  # only now: it may forbid to write there
            _copy_owner(self.root, to)
            os.utime(to, ns=(self.root.stat().st_mtime_ns,) * 2)
        except OSError as error:
            raise _unreadable(error) from error
        digests.pop(PROJECT_FILE, None)
        return _without_parents(_compared(digests, to, command))

    def variables(self, ours: Mapping[str, str], place: str, *command: str) -> dict[str, str]:
        """Return what is different in the environment of a copy of the service that runs in `place`."""
        own = {name: new for name, value in ours.items() if (new := moved(value, self.root, place)) != value}
        if imported := [moved(path, self.root, place) for path in self._imported(command, ours)]:
            before = own.get("PYTHONPATH", ours.get("PYTHONPATH"))
            own["PYTHONPATH"] = ":".join([before, *imported] if before else imported)
        if "APP_ROOT_PATH" not in ours and exists(self.root / "node_modules" / "app-root-path"):
            own["APP_ROOT_PATH"] = place  # or that library goes up from its own place, to the user's project
        # Without the last, Python would write beside the libraries that it imports, which are the user's.
        return own | {"PWD": place, "PYTHONDONTWRITEBYTECODE": "1"}

    def program(self, name: str) -> str:
        """Return the path of a program that a link on PATH leads to in here, as after `npm link`; else its name."""
        found = shutil.which(name) or name
        is_linked_in = below(os.path.dirname(found), str(self.root)) is None and below(found, str(self.root))
        return found if is_linked_in else name

    def refuse_live_imports(self, command: Sequence[str]) -> None:
        """Raise Misuse if the service would import the user's own source: a rebuilt copy would run what is edited.

        A helper counts too: nothing tells which Python of a command is the service.
        """
        is_isolated = IGNORES_VARIABLES.search(_shebang(command[0]) + " ".join(command))
        if is_isolated and (imported := self._imported(command, os.environ)):
            what = f"with -I or -E, Python would import from {imported[0]} itself, and not from each replica's copy"
            raise Misuse(what, "take that option out of the command or its #! line, or install the package without -e")

    def _imported(self, command: Sequence[str], variables: Mapping[str, str]) -> list[str]:
        """Return the directories of the project that Python imports from by their paths ("editable" packages).

        The environment may be in the project, or wherever the program is: Poetry and conda keep theirs elsewhere.
        Behind `env` or a shell, any word may be the program. A start script gets the environment that is activated.
        """
        environments = [source for name, source, _ in self._parts if Path(name).name in LINKED]
        words = (*command, *re.split(r"[\s;&'\"]+", " ".join(command)), "python3")
        programs = (shutil.which(name, path=variables.get("PATH")) for name in dict.fromkeys(words))
        environments += [Path(found).absolute().parent.parent for found in programs if found]
        environments += [one / "local" for one in environments]  # where Debian's pip installs
        environments.append(Path(variables.get("PYTHONUSERBASE") or Path.home() / ".local"))  # `pip install --user`
        readable = (one for one in environments if os.access(one, os.R_OK))  # for ./server it is the project's parent
        paths = dict.fromkeys(_without_link(path, self.root) for one in readable for path in _editable(one))
        return [path for path in paths if Path(path).is_relative_to(self.root)]

    def _limited(self, *, large: bool) -> Iterator[Part]:
        """Yield all parts, unless they are too large."""
        sizes: Counter[str] = Counter()
        total = 0
        for part in self._below(self.root, (_inode(self.root.stat()),)):
            yield part
            if part.link is None and is_file(part.source):
                size = part.source.stat().st_size
                sizes[part.name.partition("/")[0]] += size
                total += size
                if total > limits.PROJECT_BYTES_MAX and not large:
                    largest = ", ".join(f"{name} ({size >> 20} MiB)" for name, size in sizes.most_common(3))
                    what = f"more than {limits.PROJECT_BYTES_MAX >> 20} MiB to copy for each replica: {largest}"
                    raise Misuse(f"{what} - {self.root}", "move it elsewhere, or add --copy")

    def _below(self, directory: Path, above: tuple[Inode, ...]) -> Iterator[Part]:
        """Yield what is in a directory, parents first; `above` are the directories that lead there."""
        with os.scandir(directory) as found:
            entries = sorted(found, key=lambda entry: entry.name)
        for entry in entries:
            source = Path(entry.path)
            name = str(source.relative_to(self.root))
            link = self._link(entry) if source != self._files else _to_work(name)
            link = link or self._link_into_files(source, name)
            if entry.name == "node_modules" and self._has_own_packages(source):
                yield from self._modules(source)
            elif link is not None:
                yield Part(name, source, link)
            elif LEFT_OUT.fullmatch(entry.name) or not (entry.is_dir() or entry.is_file()):
                continue
            elif link := self._link_to_first_name(source):
                yield Part(name, source, link)
            elif entry.is_file():
                if _inode(entry.stat()) not in self._ours:
                    yield Part(name, source, None)
            elif (inode := _inode(entry.stat())) not in above and not is_run_directory(source):
                yield Part(name, source, None)
                yield from self._below(source, (*above, inode))

    def _modules(self, directory: Path) -> Iterator[Part]:
        """Yield a `node_modules` that has packages of the project in it, as workspaces make it, with a link for each.

        Linked as a whole, it would lead all copies back to the user's own packages, and to the files that they write.
        """
        yield Part(str(directory.relative_to(self.root)), directory, None)
        for source in sorted(directory.iterdir()):
            name = source.relative_to(self.root)
            if own := self._own_package(source):
                yield Part(str(name), source, os.path.relpath(own, directory))
            elif _is_group(source) and self._has_own_packages(source):
                yield from self._modules(source)
            else:
                yield Part(str(name), source, str(self._linked / name))

    def _has_own_packages(self, directory: Path) -> bool:
        packages = directory.iterdir() if is_dir(directory) else ()
        return any(self._own_package(one) or (_is_group(one) and self._has_own_packages(one)) for one in packages)

    def _own_package(self, installed: Path) -> Path | None:
        """Return where in the project this leads, if it is a link out of the libraries."""
        real = Path(os.path.realpath(installed))
        if is_symlink(installed) and real.is_relative_to(self.root):
            return real if LINKED.isdisjoint(real.relative_to(self.root).parts) else None
        return None

    def _link_into_files(self, source: Path, name: str) -> str | None:
        """Return the way to the working copy, for what is among the replicated files under another name.

        A copy of it would take the service's writes, and nobody would replicate them.
        """
        if self._files is None or self.whole:
            return None
        real, files = Path(os.path.realpath(source)), os.path.realpath(self._files)
        return str(_to_work(name) / real.relative_to(files)) if real.is_relative_to(files) else None

    def _link(self, entry: os.DirEntry[str]) -> str | None:
        """Return where a link in the copy is to lead, if it is to be one."""
        if entry.name in LINKED and entry.is_dir():
            return str(self._linked / Path(entry.path).relative_to(self.root))
        if not entry.is_symlink():
            return None
        directory = Path(entry.path).parent
        inside = below(os.path.join(directory, os.readlink(entry.path)), str(self.root))
        return None if inside is None else os.path.relpath(f"{self.root}{inside}", directory)

    def _link_to_first_name(self, source: Path) -> str | None:
        """Return the way to what is copied in from outside already. A second copy would miss the service's writes."""
        first = self._first_names.setdefault(os.path.realpath(source), source)
        return None if first == source else os.path.relpath(first, source.parent)


def _copy_metadata(source: Path, copy: Path) -> None:
    _copy_owner(source, copy)  # first, since that clears the setuid bit
    shutil.copystat(source, copy)


def _copy_owner(source: Path, copy: Path) -> None:
    """A service that gives up root must find its files its own. Only root may do this, and not for every user."""
    status = source.stat()
    try:
        os.chown(copy, status.st_uid, status.st_gid)
    except OSError as error:
        if error.errno not in _NO_SUCH_OWNER:
            raise


def _compared(digests: Mapping[str, str], copy: Path, command: Sequence[str]) -> dict[str, str]:
    """Return those of what is not hidden, is named by the command, or has a visible link: current -> .releases/2."""
    tops, real, found = ["", *_named_by(command, digests)], os.path.realpath(copy), {}
    for top in tops:
        for name, digest in digests.items():
            if not f"{name}/".startswith(top) or NOT_COMPARED.search(name[len(top) :]):
                continue
            found[name] = digest
            if os.path.islink(copy / name) and (end := below(os.path.realpath(copy / name), real)):
                beside = os.path.dirname(end) if is_file(copy / name) else end  # a script imports its neighbours
                for target in (f"{end[1:]}/", f"{beside[1:]}/"):
                    if NOT_COMPARED.search(target) and target not in tops:
                        tops.append(target)
                if end[1:] != os.path.normpath(Path(name).parent / os.readlink(copy / name)):
                    found[name] += f", and on to {as_text(end)}"  # a link on the way may be hidden
    return found


def _named_by(command: Sequence[str], names: Iterable[str]) -> list[str]:
    """Return the hidden directories that the command names, as in `node .output/server/index.mjs`."""
    text = as_text(" ".join(command))
    hidden = (name for name in names if name.endswith("/") and Path(name).name.startswith("."))
    return sorted(name for name in hidden if re.search(AS_A_NAME % re.escape(Path(name).name), text))


def _without_parents(digests: Mapping[str, str]) -> dict[str, str]:
    """Keep only the directories in which nothing is compared. The others go with what is in them."""
    parents = {f"{os.path.dirname(name.rstrip('/'))}/" for name in digests}
    return {name: digest for name, digest in digests.items() if name not in parents}


def _is_group(path: Path) -> bool:
    """Say whether this holds packages of one scope, or the commands of all."""
    return path.name.startswith(("@", ".bin")) and not is_symlink(path)


def _editable(environment: Path) -> Iterator[str]:
    """Yield the directories that a Python environment imports from, beside its own."""
    for file in matching(environment, PTH_FILES):
        lines = file.read_text(errors="replace").splitlines()
        yield from (os.path.normpath(file.parent / line) for line in lines if line.startswith(("/", "../")))
    for file in matching(environment, FINDERS):
        mapping = (line for line in file.read_text(errors="replace").splitlines() if line.startswith("MAPPING"))
        for name, path in NAMED_PATH.findall("".join(mapping)):
            yield path.rsplit("/", 1 + name.count("."))[0]
    for file in matching(environment, REDIRECTORS):
        for path in QUOTED_PATH.findall(file.read_text(errors="replace")):
            yield os.path.dirname(path.removesuffix("/__init__.py"))
    for link in filter(is_symlink, matching(environment, PACKAGES)):  # as `flit install --symlink` makes
        source = Path(os.path.realpath(link))
        if source.name == link.name and not source.is_relative_to(environment):
            yield str(source.parent)


def _shebang(program: str) -> str:
    """Return the line that names a script's interpreter; nothing for any other program."""
    with contextlib.suppress(OSError), open(shutil.which(program) or program, "rb") as file:  # it may be execute-only
        if file.read(2) == b"#!":
            return os.fsdecode(file.readline(256))
    return ""


def _to_work(name: str) -> str:
    return "../" * (name.count("/") + 1) + WORK


def moved(text: str, root: Path, place: str) -> str:
    """Return `text` with paths into the project leading into `place`, and those that climb out of it made whole.

    The host in a URL is no path, though http://app looks like the project /app.
    """
    text = CLIMBING.sub(lambda path: _made_whole(path, root), text)
    if root.is_relative_to(Path.home()) and root != Path.home():  # the shell leaves `--db=~/...` to the service
        from_home = re.escape(f"~/{root.relative_to(Path.home())}")
        text = re.sub(rf"(?<![\w/.-]){from_home}(?![\w.-])", lambda _: str(root), text)
    text = ABSOLUTE.sub(lambda path: _without_link(path[0], root), text)
    text = ODD_ABSOLUTE.sub(lambda path: _without_odd_link(path[0], root), text)
    climbing = rf"({EXPANDED})?{PATH_START}{re.escape(str(root))}(?:/+[\w.-]+)*/\.\.(?![\w.-])"  # $PWD/../venv/bin
    text = re.sub(climbing, lambda path: path[0] if path[1] else os.path.realpath(path[0]), text)
    named = rf"({EXPANDED})?{PATH_START}{re.escape(str(root))}(?![\w.@+-])"
    return re.sub(named, lambda path: path[0] if path[1] or _is_beside(path) else place, text)


def _is_beside(root: re.Match[str]) -> bool:
    """Say whether the project's path only starts that of a neighbour, as in `/srv/shop data`. Not among other words."""
    before, more = root.string[: root.start()], root.string[root.end() :].partition("/")[0]
    return bool(more) and not re.search(r"\s", before) and os.path.lexists(root[0] + more)


def _made_whole(path: re.Match[str], root: Path) -> str:
    """Return a path that starts with `..` as an absolute one, if it comes back in, or if its text starts that way.

    Any other may be meant from another directory, and so may the later words of a shell's command.
    """
    whole, before = os.path.normpath(root / path[0]), path.string[: path.start()]
    is_listed = not before or (before.startswith("../") and before.endswith(":"))
    comes_back = not re.search(r"\s", before) and below(whole, str(root)) is not None
    return whole if is_listed or comes_back else path[0]


def _without_link(path: str, root: Path) -> str:
    """A project is often named by a link, as in /srv/app/current. What is in /proc leads elsewhere for the service."""
    rest = None if path.startswith(("/proc/", "/dev/")) else below(path, str(root))
    return path if rest is None else f"{root}{rest}"


def _without_odd_link(text: str, root: Path) -> str:
    """Only what exists is taken for the path. The rest may be later words, and a `..` among them would eat those."""
    starts = (text[: end.start()] for end in re.finditer(r"(?<=.)/|$", text))
    path = max(itertools.takewhile(os.path.exists, starts), default="")
    return _without_link(path, root) + text[len(path) :]


def _digest(path: Path) -> str:
    """Of all its rights only that to execute counts: the others depend on who has checked it out."""
    contents = file_hash(path)
    return f"{contents}, executable" if path.stat().st_mode & stat.S_IXUSR else contents


def own_words(words: Iterable[str], home: Path, root: Path, place: str) -> list[str]:
    """Words of a command line as one replica has to take them: with its own directories and project."""
    own = {"{dir}": str(home / "app"), "{files}": str(home / WORK)}
    return [re.sub("{dir}|{files}", lambda found: own[found[0]], moved(word, root, place)) for word in words]


def with_port(words: Iterable[str], address: str) -> list[str]:
    """Fill in `{port}`. That is done last, since the stand-in of a drill runs the same words with another port."""
    return [word.replace("{port}", str(split_address(address)[1])) for word in words]


def _inode(found: os.stat_result) -> Inode:
    return found.st_dev, found.st_ino


def _unreadable(error: OSError) -> Misuse | StorageBroken:
    what = f"the project can't be copied: {error.strerror} - {error.filename}"
    if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EIO):  # that may pass, and no misuse is started again
        return StorageBroken(what, "make room on that disk, or see whether it fails")
    return Misuse(what, "see who may read it, or move it")
