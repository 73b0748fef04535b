"""Every command and option that the documentation shows exists."""

import shlex
from itertools import product
from pathlib import Path

import click
import pytest

from mosaik.cli.app import cli
from tests.docs.blocks import name
from tests.docs.pages import PAGES
from tests.docs.shown_commands import SHOWN


def require_commands(line: str) -> None:
    """Check each alternative of a line such as `mosaik log inspect|dump URL`."""
    line = line.partition(" > ")[0].removesuffix(" &")  # drop what the shell reads
    for words in product(*(word.split("|") for word in shlex.split(line)[1:])):
        require_command(line, list(words))


def require_command(line: str, words: list[str]) -> None:
    """Raise if the words name an unknown command or cause a usage error."""
    command: click.Command = cli
    context = click.Context(cli, info_name="mosaik")
    while isinstance(command, click.Group) and words and not words[0].startswith("-"):
        found = command.get_command(context, words[0])
        assert found is not None, f"there is no command {words[0]!r}"
        command, words = found, words[1:]
        context = click.Context(command, context, info_name=words[0] if words else "")
    parser = command.make_parser(context)
    parser.ignore_unknown_options = False
    _, left, _ = parser.parse_args([word for word in words if word not in {"...", "…"}])
    assert not left, f"{line}: unexpected arguments {left}"


@pytest.mark.parametrize("page", PAGES, ids=name)
def test_commands_and_their_options_exist(page: Path) -> None:
    for line in SHOWN.findall(page.read_text()):
        require_commands(line)


def test_pattern_finds_the_documented_commands() -> None:
    assert sum(len(SHOWN.findall(page.read_text())) for page in PAGES) > 50


@pytest.mark.parametrize(
    "line",
    [
        "mosaik log cpoy a b",
        "mosaik log verify --jsn",
        "mosaik log inspect a b c",
        "mosaik log dump|x",
    ],
)
def test_invalid_command_is_detected(line: str) -> None:
    with pytest.raises((click.UsageError, AssertionError)):
        require_commands(line)
