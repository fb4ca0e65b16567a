"""The verbs of `outlive deadletter`: requests that were set aside, and what becomes of them."""

import base64
import json
import sys
from pathlib import Path
from typing import Annotated, Any

import typer

from outlive import limits
from outlive.errors import Misuse
from outlive.ops import client, view
from outlive.ops.options import Admin, Color, DataDir, Format, Tls, listener

app = typer.Typer(
    no_args_is_help=True,
    help="""See to requests that were set aside: they end the service, take too long, or are answered differently by
    each copy.""",
)

INCOMPLETE = "warning: this list is from a copy that is not ready, and there may be more - see `outlive status`"
SILENT_HINT = (
    "if a `silent` request is just slow, raise --call-seconds; if it is quick as a rule, an earlier one may have left"
    " the service hanging, as by a lock that it kept; then each replay does so too, and dropping the silent one won't"
    " help: mend the service, and run it with --keep-log"
)

Index = Annotated[int, typer.Argument(min=1, help="Its number, as `outlive deadletter list` shows it.")]
Indices = Annotated[list[int], typer.Argument(min=1, help="Their numbers, as `outlive deadletter list` shows them.")]
Force = Annotated[
    bool,
    typer.Option("--force", help="Also if that undoes an acknowledged write, or may lose one."),
]


@app.command("list")
def list_letters(
    data_dir: DataDir = None,
    admin: Admin = None,
    tls: Tls = None,
    output_format: Format = "table",
    color: Color = "auto",
) -> None:
    """Show which there are, and why; neither their fields nor their bodies, which may be secret."""
    answer = _ask(data_dir, admin, tls)
    letters = answer["letters"]
    if answer.get("may_be_incomplete"):
        print(INCOMPLETE, file=sys.stderr)
    if output_format == "json":
        print(json.dumps(letters, indent=2))
    else:
        view.console(color, talk=False).print(view.letter_table(letters))
        if any(letter["cause"] == "silent" for letter in letters):
            print(SILENT_HINT, file=sys.stderr)


@app.command()
def show(
    index: Index,
    data_dir: DataDir = None,
    admin: Admin = None,
    tls: Tls = None,
    output_format: Format = "table",
) -> None:
    """Show one whole, secrets included. In JSON the body is in base64."""
    letter = _ask(data_dir, admin, tls, f"/{index}")
    if output_format == "json":
        print(json.dumps(letter, indent=2))
        return
    since = f", of {letter['time']}" if letter["time"] else ""
    print(f"{index}: {view.cause(letter)}{since}", file=sys.stderr)
    if letter["head"]:
        print(view.message("", letter["head"], base64.b64decode(letter["body"])))
    else:
        print(f"no single request is known: it is {letter['request']}", file=sys.stderr)


@app.command()
def retry(
    index: Index,
    data_dir: DataDir = None,
    admin: Admin = None,
    tls: Tls = None,
    output_format: Format = "table",
) -> None:
    """Have the request executed after all, as a new one, and print the service's answer.

    If it is set aside again, there is a new letter in place of the old one.
    """
    answer = _ask(data_dir, admin, tls, f"/{index}/retry", "POST")
    if output_format == "json":
        print(json.dumps(answer, indent=2))
    else:
        print(view.message(f"HTTP/1.1 {answer['status']}\r\n", answer["head"], base64.b64decode(answer["body"])))
    then = "is gone" if answer["dropped"] else f"is still listed: remove it with `outlive deadletter drop {index}`"
    print(f"{index}: executed at {answer['index']}; its letter {then}", file=sys.stderr)


@app.command()
def drop(
    indices: Indices, data_dir: DataDir = None, admin: Admin = None, tls: Tls = None, force: Force = False
) -> None:
    """Forget requests, one after another. If writes are refused because of one, they go on.

    Where copies differed, all execute the log again: mend the service first, or stored times and ids change.

    One that is undecided is set aside by this, at every copy, and can then be retried. Nobody knows whether it was
    answered before the sidecars started anew: if it was, its effect is lost, and with it what its client was told.

    One that "ends later" was answered. A drop needs --force: it undoes that write, and may change what later ones do.
    Either kind stays listed until it is retried, or dropped once more.
    """
    for index in dict.fromkeys(indices):  # a second drop would forget a request that the first has set aside
        try:
            answer = _ask(data_dir, admin, tls, f"/{index}/drop{'?force=true' if force else ''}", "POST")
        except Misuse as error:
            if len(indices) == 1:
                raise
            raise Misuse(f"stopped at {index}: {error.what}", error.hint) from error
        print(f"{answer['index']}: {answer['done']}", file=sys.stderr)


def _ask(
    data_dir: Path | None, admin: str | None, tls: Path | None, path: str = "", method: str = "GET"
) -> dict[str, Any]:
    """Ask the supervisor of a run, or the sidecar at `admin`."""
    url, context = listener(data_dir, admin, tls)
    seconds = 3 * limits.LETTER_SECONDS_MAX
    return client.ask(f"{url}/deadletters{path}", method, seconds, tls=context, bytes_max=limits.LETTER_BYTES_MAX)
