"""The command line's root: commands load when they are called, errors become one line.

``mosaik --help`` has to be quick, so a command's module is imported only when it runs; the root keeps
each one's summary.
"""

from __future__ import annotations

import errno
import os
import signal
import sys
import threading
from collections.abc import Generator, Sequence
from contextlib import contextmanager
from types import FrameType
from typing import Final

import click

import mosaik
from mosaik.cli.lazy import Lazy, LazyGroup
from mosaik.cli.local_classes import allow_local_stores
from mosaik.errors import MosaikError

__all__ = ["FAILED", "INTERRUPTED", "cli", "main"]

#: Exit statuses: something went wrong (a usage error is click's 2), and interrupted by the keyboard.
FAILED: Final = 1
INTERRUPTED: Final = 130
_NO_ROOM: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)


_COMMANDS: Final = {
    "demo": Lazy(
        "mosaik.cli.demo:demo", "Kill the leader of a real group again and again; lose nothing."
    ),
    "key": Lazy("mosaik.cli.key:key", "Make and look at keys of groups and of tickets."),
    "log": Lazy("mosaik.cli.log:log", "Look into closed stores, copy, back up and restore them."),
    "node": Lazy("mosaik.cli.node.run:node", "Run one node of a group, or ask one that runs."),
    "recover": Lazy("mosaik.cli.recover:recover", "Go on after a majority is lost for good."),
    "simulate": Lazy(
        "mosaik.cli.simulate:simulate",
        "Try whole groups on virtual time, under faults, from seeds.",
    ),
    "storage": Lazy("mosaik.cli.storage:storage", "Storage backends."),
    "ticket": Lazy("mosaik.cli.ticket:ticket", "Issue tickets, look into them, judge them."),
}


@click.group(
    cls=LazyGroup, lazy=_COMMANDS, context_settings={"help_option_names": ["-h", "--help"]}
)
@click.version_option(mosaik.__version__, prog_name="mosaik")
def cli() -> None:
    """Consensus groups with durable logs."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs the command line and answers its exit status."""
    try:
        allow_local_stores(sys.argv[1:] if arguments is None else arguments)
        with _interrupted_by_sigterm():
            status = cli.main(arguments, prog_name="mosaik", standalone_mode=False)
    except click.ClickException as error:
        error.show()
        return error.exit_code
    except click.exceptions.Exit as error:
        return error.exit_code
    except (click.Abort, KeyboardInterrupt):
        return INTERRUPTED
    except BrokenPipeError:
        # Whoever read our output has gone.
        _give_up_output()
        return FAILED
    except MosaikError as error:
        click.echo(f"mosaik: {_one_line(error)}", err=True)
        return FAILED
    except OSError as error:
        cure = "; run this as the user whose it is" if isinstance(error, PermissionError) else ""
        click.echo(f"mosaik: {_where(error)}{error.strerror or error}{cure}", err=True)
        try:
            sys.stdout.flush()
        except OSError:
            _give_up_output()
        return FAILED
    return status if isinstance(status, int) else 0


@contextmanager
def _interrupted_by_sigterm() -> Generator[None]:
    """SIGTERM ends a command as Ctrl-C does: what is half made is removed, or told of."""
    if threading.current_thread() is not threading.main_thread():
        yield  # only the main thread may say what a signal does
        return
    process = os.getpid()

    def interrupt(signum: int, frame: FrameType | None) -> None:
        if os.getpid() != process:  # a forked worker, which is to die of it at once
            signal.signal(signum, signal.SIG_DFL)
            signal.raise_signal(signum)
        # What is started in the background of a script ignores SIGINT itself, so none is sent.
        ours = signal.getsignal(signal.SIGINT)
        (ours if callable(ours) else signal.default_int_handler)(signal.SIGINT, frame)

    before = signal.signal(signal.SIGTERM, interrupt)
    try:
        yield
    finally:
        signal.signal(signal.SIGTERM, before)


def _where(error: OSError) -> str:
    """What the system refused to open or write, as the beginning of a message."""
    if error.filename is not None:
        return f"{error.filename}: "
    # Commands name what they write to files. What is left is the output, which has no name.
    return "the output cannot be written: " if error.errno in _NO_ROOM else ""


def _give_up_output() -> None:
    """Python would complain once more when it flushes what is left."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def _one_line(error: BaseException) -> str:
    """The error and what caused it, unless the message says it already."""
    text = str(error) or type(error).__name__
    cause = error.__cause__
    while cause is not None:
        if str(cause) and str(cause) not in text:
            text += f" ({cause})"
        cause = cause.__cause__
    return " ".join(text.split())
