"""Paths of the service that no client may reach: those that give out and take in its whole state.

Every router reads a path in its own way, and a list of those ways is never complete. So we don't imitate them:

    an ambiguous path   is refused if any of its names is the private path's last one
    any other path      is compared name by name, without case and without endings such as `.json`

A service may also answer under a prefix that we don't know (FastAPI's `root_path`), or at all paths below the private
one (Express's `app.use`). Such a path may well mean something else, so a route that names it opens it.
"""

import posixpath
import re
from urllib.parse import unquote_to_bytes

from outlive.intercept.policy import Route, fold_case, is_ambiguous
from outlive.protocols.problems import problem
from outlive.types import Outcome

_PRIVATE = problem(403, "private_path", "This path is not for clients", "It serves the replication alone.")
_SIMILAR = problem(
    403,
    "private_path",
    "This path looks like one that is not for clients",
    "If it is another one, the operator can open it by a route that names it.",
)
_ENDING = re.compile(rb"(?<!/)\.[^/]*")
_UNSEEN = re.compile(r"[\x00-\x20\x7f]")
_PARAMETERS = re.compile(r";[^/?]*|\?.*")


class PrivatePath:
    """One such path."""

    def __init__(self, target: str) -> None:
        path = posixpath.normpath("/" + _PARAMETERS.sub("", target).lstrip("/")).encode()
        self._names = _names(path)
        *prefix, _ = map(re.escape, _decoded(path)[1:].decode().split("/"))
        last = re.escape(self._names.split(b"/")[-2].decode())
        # With SCRIPT_NAME=/api, gunicorn takes /apistate for /api/state.
        self._joined = re.compile(f"^/{'/?'.join([*prefix, last])}".encode())
        before = "".join(f"(?:{name})?" for name in prefix)
        self._last_name = re.compile(rf"[/\\]{before}\s*+{last}(?! *[\w-])")

    def refusal(self, target: bytes, route: Route) -> Outcome | None:
        """Return the answer to a request that may lead here, or None."""
        path = target.partition(b"?")[0]
        if is_ambiguous(path):
            return _PRIVATE if any(map(self._last_name.search, _decodings(path))) else None
        private = self._names
        names = _names(self._joined.sub(lambda _: private[:-1] or b"/", _decoded(path)))
        if names == private:
            return _PRIVATE
        if private not in names and not private.endswith(names):
            return None
        common, opened = min(names, private, key=len), _names(route.path.encode())
        last = common.split(b"/")[-2]
        by_wildcard = common not in opened or names.split(b"/").count(last) > opened.split(b"/").count(last)
        return _SIMILAR if last and by_wildcard else None


def _decodings(path: bytes) -> set[str]:
    """Decode once and twice, as UTF-8 and Latin-1. Some parsers stop at a control character, and some drop it."""
    once = unquote_to_bytes(path)
    decoded = (once, unquote_to_bytes(once), once.decode("latin-1").encode())
    texts = {fold_case(each).decode() for each in decoded}
    return texts | {_UNSEEN.sub("", text) for text in texts}


def _decoded(path: bytes) -> bytes:
    return fold_case(unquote_to_bytes(path))


def _names(path: bytes) -> bytes:
    """Return `/api/state/` for `/API/state.json`."""
    return _ENDING.sub(b"", _decoded(path)).removesuffix(b"/") + b"/"
