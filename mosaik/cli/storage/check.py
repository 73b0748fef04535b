"""``mosaik storage check``: what a backend keeps of what it promises."""

from __future__ import annotations

import json
import logging
import re
import textwrap
from collections import Counter
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

import click
import msgspec

from mosaik._util.validation import did_you_mean
from mosaik.cli.local_classes import search_working_directory
from mosaik.cli.output import counting
from mosaik.errors import ConfigError
from mosaik.storage.backends.user.plugin import class_url
from mosaik.storage.url import StorageURL

if TYPE_CHECKING:
    from mosaik.testing.storage import ReportCard, Rule

__all__ = ["check", "template_of"]

_WIDTH: Final = 96
_CLASS: Final = re.compile(r"[A-Za-z_][\w.]*:[A-Za-z_][\w.]*")


@click.command()
@click.argument("url")
@click.option("--json", "as_json", is_flag=True, help="Print the whole card as JSON.")
@click.option("--only", multiple=True, metavar="ID", help="Try this rule, or rules such as LOG.")
@click.option("--seed", default=0, show_default=True, help="Of whatever is drawn at random.")
@click.option(
    "--thorough",
    is_flag=True,
    help="Try every disk that a power failure may leave, and not a sample; takes minutes.",
)
@click.option("--verbose", is_flag=True, help="List the rules that were kept, too.")
def check(
    url: str, as_json: bool, only: Sequence[str], seed: int, thorough: bool, verbose: bool
) -> None:
    """Try every rule of the storage contract on a backend, and print its report card.

    URL says how a store of the backend is named: a scheme alone, such as sqlite, or a template such as
    'sqlite://{dir}/raft.db?sync=os'. Each rule makes stores of its own: {dir} becomes the path of an
    empty directory, {name} a name that nothing else has, as in 'postgresql://host/db?store={name}'.
    Existing stores are never touched. What is made outside of {dir} stays there, under names that begin
    with kit: give a server a database for it. Ends with status 1 if the card does not pass.

    In place of a URL, module:Class names a Storage class whose constructor takes a path. The module may be
    in the working directory.
    """
    from mosaik.testing.storage import BackendUnderTest
    from mosaik.testing.storage import check_backend as fill_in

    if _CLASS.fullmatch(url):
        search_working_directory()
        url = class_url(url, "{dir}/store")
    subject, chosen = BackendUnderTest(template_of(url)), _chosen(only)
    with counting("trying", len(chosen), "rules") as count, _quiet():
        card = fill_in(
            subject, seed=seed, thorough=thorough, only=chosen, progress=lambda: count(1)
        )
    if as_json:
        shown = msgspec.to_builtins(card) | {"verdicts": card.verdicts, "passed": card.passed}
        click.echo(json.dumps(shown, indent=2, default=str))
    else:
        for line in _lines(card, verbose):
            click.echo(line)
    if not card.passed:
        raise click.exceptions.Exit(1)


def template_of(url: str) -> str:
    """The template by which the kit names its stores.

    Raises:
        ConfigError: it names one store, which the rules would damage.
    """
    if "{dir}" in url or "{name}" in url:
        return url
    parsed = StorageURL.parse(url)
    if parsed.path or parsed.host:
        raise ConfigError(
            f"the rules make, kill and damage stores, so '{parsed}' must not name one: write {{dir}} where "
            f"a directory's path belongs, or {{name}} where a store's name does"
        )
    return url if parsed.query else f"{url}://{{dir}}/store"


def _chosen(only: Sequence[str]) -> Sequence[Rule]:
    """The rules that were asked for, by their ids or by what these begin with; all without a name.

    Raises:
        ConfigError: there is no such rule.
    """
    from mosaik.testing.storage import rules

    chosen: list[Rule] = []
    for name in (each.upper() for each in only):
        found = [each for each in rules() if name in {each.id, each.id.partition("-")[0]}]
        if not found:
            raise ConfigError(
                f"there is no rule {name}; {did_you_mean(name, {each.id for each in rules()})}"
            )
        chosen += found
    return chosen or rules()


@contextmanager
def _quiet() -> Generator[None]:
    """What the rules provoke worries nobody."""
    logger = logging.getLogger("mosaik")
    level = logger.level
    logger.setLevel(logging.ERROR)
    try:
        yield
    finally:
        logger.setLevel(level)


def _lines(card: ReportCard, verbose: bool) -> Generator[str]:
    from mosaik.testing.storage import Guarantee, RuleOutcome
    from mosaik.testing.storage.report_card import NOT_SELECTED

    yield f"{card.url} · {card.engine}"
    yield ""
    for mark in Guarantee:
        tally = Counter(each.outcome for each in card.results if each.guarantee is mark)
        told = ", ".join(f"{tally[outcome]} {outcome}" for outcome in RuleOutcome if tally[outcome])
        if disks := sum(each.crash_states for each in card.results if each.guarantee is mark):
            told += f"; {disks:,} disks tried that a power failure may leave"
        yield f"{mark:<22}{card.verdicts[mark]:<14}{told}"
    hidden: set[RuleOutcome] = set() if verbose else {RuleOutcome.PASSED}
    for outcome in reversed(RuleOutcome):
        for each in card.results:
            if each.outcome is outcome not in hidden and each.detail != NOT_SELECTED:
                yield ""
                yield f"{outcome}: {each.rule} · {each.statement}"
                yield from textwrap.wrap(
                    each.detail, _WIDTH, initial_indent="  ", subsequent_indent="  "
                )
