"""Text that the command line prints cannot control the terminal, and suggested commands can be pasted."""

import logging
import shlex

import click
import pytest

from mosaik import ConfigError, GroupKey
from mosaik.cli import main
from mosaik.cli.app import run_command
from mosaik.cli.echo import echo
from mosaik.cli.node.lines import BackgroundHandler
from tests.platforms import needs_posix

RAW = "é\x1b]0;title\x07\r\x9b\u202e\udc9b"
ESCAPED = r"é\x1b]0;title\x07\r\x9b\u202e\udc9b"


def test_echo_keeps_lines_and_tabs_and_escapes_other_controls(capsys):
    echo(f"a\tb\n{RAW}")
    assert capsys.readouterr().out == f"a\tb\n{ESCAPED}\n"


@pytest.mark.parametrize("error", [ConfigError, click.UsageError, OSError, RuntimeError])
def test_error_of_any_kind_is_escaped(error, capsys):
    def fail():
        raise error("a\x1b]0;title\x07")

    assert run_command(click.Command("fail", callback=fail), [])
    assert r"a\x1b]0;title\x07" in capsys.readouterr().err


def test_node_escapes_the_records_of_any_logger(tmp_path):
    with (tmp_path / "log").open("wb") as file:
        handler = BackgroundHandler(file.fileno())
        handler.emit(logging.makeLogRecord({"name": "app", "msg": RAW}))
        handler.flush()
    assert (tmp_path / "log").read_bytes() == f"{ESCAPED}\n".encode()


@needs_posix("has file modes")
def test_suggested_command_has_the_path_as_one_argument(tmp_path, capsys):
    GroupKey.generate().write_file(path := tmp_path / "ann's  (old) key")
    path.chmod(0o644)
    assert main(["key", "show", str(path)]) == 1
    command = capsys.readouterr().err.partition("run: ")[2].partition(", and replace")[0]
    assert shlex.split(command) == ["chmod", "600", str(path)]
