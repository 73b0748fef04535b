"""``mosaik storage check``: run the conformance tests, which are called rules, on a backend."""

import json
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click
import msgspec

from mosaik._util.validation import did_you_mean
from mosaik.cli.echo import echo
from mosaik.cli.local_classes import CLASS_NAME, search_working_directory
from mosaik.cli.options import json_option
from mosaik.cli.output import hide_log, print_lines, progress_bar
from mosaik.errors import ConfigError, MosaikError, StorageUnavailable
from mosaik.storage.adapter.plugin import class_url
from mosaik.storage.stacks import origin_of
from mosaik.storage.url import StorageURL

if TYPE_CHECKING:
    from mosaik.testing.storage import Rule


#: No rule of `mosaik storage check` failed, but a declared guarantee could not be verified and was not
#: named with `--waive`.
_NOT_VERIFIED: Final = 7
#: The rules of ``--quick``: those that new stores fail most often, and that take at most seconds.
_QUICK: Final = (
    *("LOG-02", "LOG-07", "LOG-09", "BATCH-01", "GROUP-01", "IDENT-01", "READ-06"),
    *("KILL-01", "POWER-01", "POWER-02", "POWER-05", "ERR-02", "CORR-03"),
)


@click.command()
@click.argument("url")
@json_option
@click.option(
    "--only",
    multiple=True,
    metavar="ID",
    help="Run only this rule (LOG-02) or family of rules (LOG); repeatable.",
)
@click.option(
    "--server",
    default="",
    metavar="COMMAND",
    help="Run the store's database server with this command, to trace and kill it too.",
)
@click.option(
    "--postgres",
    is_flag=True,
    help="Run a temporary PostgreSQL server, in a container or as a process, and kill it too.",
)
@click.option("--quick", is_flag=True, help="Run a few rules, for a first verdict in seconds.")
@click.option(
    "--waive",
    multiple=True,
    metavar="GUARANTEE",
    help="Accept that this guarantee (power-safe) cannot be verified here; repeatable.",
)
@click.option("--seed", default=0, show_default=True, help="Random seed.")
@click.option(
    "--thorough",
    is_flag=True,
    help="Test every state that a power failure can leave, instead of a sample. Takes minutes.",
)
def check(
    url: str,
    *,
    as_json: bool,
    only: Sequence[str],
    server: str,
    postgres: bool,
    quick: bool,
    waive: Sequence[str],
    seed: int,
    thorough: bool,
) -> None:
    """Run the conformance tests on a backend, and print a report card.

    URL is a backend name such as sqlite, or a template such as 'lmdb://{dir}/raft?map_size=1GiB' or
    'postgresql://host/db?store={name}'. Each test, called a rule, creates its own stores, replacing {dir}
    with an empty directory and {name} with a unique name. To test a Storage class whose constructor takes a
    path, pass module:Class instead. The module may be in the working directory.

    With --server, each store gets a server of its own. The command must stay in the foreground, keep
    its files in {dir}, and listen on 127.0.0.1 at {port}, which the URL must contain too.

    With --postgres, the stores share one server. Write a URL such as
    'mine://postgres:{password}@{host}:{port}/postgres?name={name}'.

    A URL such as s3://bucket/prefix runs the rules for snapshot stores, below that prefix. Such a store
    is durable if the server syncs, which no client can verify.

    Existing stores are never touched. Stores outside {dir} are not removed, and their names start
    with "kit", so use a dedicated database on a server.

    Exits with status 1 if the backend fails, and 7 if a guarantee that it declares is neither
    verified nor waived. That includes one whose rules --quick or --only left out.
    """
    from mosaik.cli.storage.card import card_lines
    from mosaik.cli.storage.check_bucket import check_bucket
    from mosaik.testing import postgres_server
    from mosaik.testing.storage import BackendOnServer, BackendUnderTest, Guarantee, check_backend

    if url.partition("://")[0] == "s3":
        if any((only, server, postgres, quick, waive, seed, thorough)):
            raise ConfigError("the check of a snapshot store takes no option but --json")
        check_bucket(url, as_json=as_json)
        return
    if unknown := set(waive) - set(Guarantee):
        raise ConfigError(f"unknown guarantee {min(unknown)}; choose from {', '.join(Guarantee)}")
    if url.endswith(".py") and "://" not in url:
        raise ConfigError(f"{url} is a file; name the class in it, as in {Path(url).stem}:MyStore")
    if CLASS_NAME.fullmatch(url):
        search_working_directory()
        url = class_url(url, "{dir}/store")
    if postgres and server:
        raise ConfigError("--postgres and --server each run a server; pass only one of them")
    if "{port}" in url and not (postgres or server):
        raise ConfigError(
            "{port} stands for a server that the kit runs; pass --server or --postgres"
        )
    backend = (
        BackendOnServer(url, postgres_server())
        if postgres
        else BackendUnderTest(url if server else url_template(url), server=server)
    )
    selected = _select_rules([*only, *(_QUICK if quick else ())])
    upcoming = (f"checking {each.id}" for each in selected)
    with (
        progress_bar("opening a new store", len(selected), "rules") as bar,
        hide_log("mosaik"),  # The rules provoke warnings and errors on purpose.
        _locating_errors(),
    ):

        def advance(count: int = 1) -> None:
            bar.label = next(upcoming, "checked")
            bar(count)

        backend.describe()  # A store that hangs here must not seem to hang in the first rule.
        advance(0)
        card = check_backend(
            backend,
            seed=seed,
            thorough=thorough,
            only=selected,
            waive=[Guarantee(name) for name in waive],
            progress=advance,
        )
    if as_json:
        summary = {
            "verdicts": card.verdicts,
            "unverified": card.unverified,
            "not_run": card.not_run,
            "passed": card.passed,
        }
        echo(json.dumps(msgspec.to_builtins(card) | summary, indent=2, default=str))
    else:
        print_lines(card_lines(card))
    if not card.passed:
        raise click.exceptions.Exit(1 if card.failed else _NOT_VERIFIED)


@contextmanager
def _locating_errors() -> Generator[None]:
    """Add the location in the store's code to an error that the store raises before any rule has run.

    Errors within a rule do not need this, because the rule reports them itself.
    """
    from mosaik.testing.storage.errors import related_errors

    try:
        yield
    except MosaikError as error:
        raised = next(filter(origin_of, related_errors(error)), None)
        if raised is None:
            raise
        origin = origin_of(raised)
        where = "" if origin in str(error) else f" ({type(raised).__name__}{origin})"
        raise StorageUnavailable(
            "no rule was run, because the kit could not open, self-test and close a new store: "
            f"{error}{where}"
        ) from error


def url_template(url: str) -> str:
    """Return the URL template from which the rules create their stores."""
    if "{dir}" in url or "{name}" in url:
        return url
    parsed = StorageURL.parse(url)
    if parsed.path or parsed.host:
        raise ConfigError(
            f"'{parsed}' names a specific store, but the tests corrupt the stores they "
            f"use; write {{dir}} in place of a directory, or {{name}} in place of a "
            "store's name"
        )
    return url if parsed.query else f"{url}://{{dir}}/store"


def _select_rules(only: Sequence[str]) -> Sequence[Rule]:
    """Return the rules with these ids or in these families, or all rules if none is specified."""
    from mosaik.testing.storage import rules

    selected: set[Rule] = set()
    for name in (each.upper() for each in only):
        matches = [each for each in rules() if name in {each.id, each.id.partition("-")[0]}]
        if not matches:
            raise ConfigError(
                f"unknown rule {name}; {did_you_mean(name, {each.id for each in rules()})}"
            )
        selected.update(matches)
    return [each for each in rules() if each in selected or not only]
