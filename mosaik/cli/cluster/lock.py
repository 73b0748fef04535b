"""``mosaik lock``: run a command while holding a lock.

Theory of operation
-------------------
The command runs in a session of its own, so that it and all its children can be found. They must
not outlive the lock, which can end in three ways:

* The command exits. Its remaining children are killed, and then the lock is released.
* The lease is lost. The holder knows that a tenth of the TTL before the group can grant the lock again;
  see `mosaik.coordination.lease`. SIGTERM is sent at once, and SIGKILL after half of that margin.
* This process is killed. The `watchdog` process then sees a pipe close, and kills the session.

None of this works while this process is suspended. Only the fencing token protects against that.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import sys
from collections.abc import Generator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final

import click

from mosaik.cli.cluster.connection import Exit, with_client
from mosaik.cli.cluster.watchdog import signal_session
from mosaik.cli.output import print_warning
from mosaik.client import Client
from mosaik.coordination import Lock, LockLease
from mosaik.coordination.lease import TRUSTED_FRACTION
from mosaik.errors import LeaseLost, LockUnavailable

_FORWARDED: Final = (
    signal.SIGHUP,
    signal.SIGINT,
    signal.SIGQUIT,
    signal.SIGTERM,
    signal.SIGUSR1,
    signal.SIGUSR2,
    signal.SIGWINCH,
)
_WATCHDOG: Final = (sys.executable, "-I", "-S", str(Path(__file__).with_name("watchdog.py")))


@click.command()
@with_client
@click.argument("name")
@click.argument("command", metavar="-- COMMAND [ARG]...", nargs=-1, required=True)
@click.option(
    "--ttl",
    metavar="SECONDS",
    default=10.0,
    help="Time after which a silent holder loses the lock.  [default: 10]",
)
@click.option(
    "--wait",
    metavar="SECONDS",
    type=click.FloatRange(0),
    help="Give up if the lock is not free within this time.  [default: no limit]",
)
async def lock(
    client: Client[Any, Any, Any], name: str, command: Sequence[str], ttl: float, wait: float | None
) -> int:
    """Run COMMAND while holding the lock NAME of a KeyValue group.

    COMMAND gets the fencing token in MOSAIK_LOCK_TOKEN and the name in MOSAIK_LOCK_NAME. Signals are
    forwarded to it. If the lock is lost, it and its children get SIGTERM, and SIGKILL a twentieth of
    the TTL later. Children that outlive COMMAND are killed too.

    Exits with the status of COMMAND, with 75 if the lock was not acquired, and with 76 if it was lost.
    """
    holder = f"{client.node_name} pid {os.getpid()}".encode()
    try:
        lease = await Lock(client, name, ttl=ttl, timeout=wait, value=holder).acquire()
    except LockUnavailable:
        raise LockUnavailable(
            f"the lock {name!r} was not acquired within {wait:g} s: it is held, or the group has no "
            "quorum. Retry, or use a longer --wait"
        ) from None
    environment = os.environ | {"MOSAIK_LOCK_NAME": name, "MOSAIK_LOCK_TOKEN": str(lease.token)}
    try:
        with _watchdog() as watchdog:
            status = await _run(command, environment, lease, watchdog)
    except OSError as error:
        print_warning(f"cannot run {command[0]!r}: {error.strerror}")
        return Exit.NO_SUCH_PROGRAM if isinstance(error, FileNotFoundError) else Exit.CANNOT_RUN
    finally:
        await lease.release()
    if status is None:
        raise LeaseLost(
            f"the lock {name!r} was lost, so the command was stopped; check `mosaik status`, or use "
            "a longer --ttl"
        )
    return status


@contextmanager
def _watchdog() -> Generator[int]:
    """Yield a pipe that takes a session's id. The session is killed when this block or process ends."""
    with subprocess.Popen(_WATCHDOG, stdin=subprocess.PIPE, start_new_session=True) as process:
        assert process.stdin is not None
        yield process.stdin.fileno()


def _start(
    command: Sequence[str], environment: Mapping[str, str], watchdog: int
) -> subprocess.Popen[bytes]:
    """Start the command. It registers itself, because this process may be killed right after the fork."""
    return subprocess.Popen(
        command,
        env=environment,
        start_new_session=True,
        preexec_fn=lambda: os.write(watchdog, b"%d\n" % os.getpid()),  # noqa: PLW1509 - takes no lock
    )


async def _run(
    command: Sequence[str], environment: Mapping[str, str], lease: LockLease, watchdog: int
) -> int | None:
    """Return the command's exit status as a shell reports it, or None if the lease was lost first."""

    def send(signum: int) -> None:
        if process is not None:
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(process.pid, signum)

    loop, process = asyncio.get_running_loop(), None
    for signum in _FORWARDED:
        # An ignored signal stays ignored, as under nohup. The command inherits that.
        if signal.getsignal(signum) is not signal.SIG_IGN:
            loop.add_signal_handler(signum, send, signum)
    # Ctrl-Z would suspend the renewals, but not the command.
    loop.add_signal_handler(signal.SIGTSTP, lambda: None)
    process = _start(command, environment, watchdog)
    exited = asyncio.create_task(asyncio.to_thread(process.wait))
    lost = asyncio.create_task(lease.lost())
    await asyncio.wait([exited, lost], return_when=asyncio.FIRST_COMPLETED)
    lost.cancel()
    if lease.is_held:
        status = exited.result()
        return status if status >= 0 else 128 - status
    signal_session(process.pid, signal.SIGTERM)
    await asyncio.wait([exited], timeout=lease.ttl * (1 - TRUSTED_FRACTION) / 2)
    signal_session(process.pid, signal.SIGKILL)
    await exited
    return None
