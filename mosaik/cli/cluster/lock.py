"""``mosaik lock``: run a command while holding a lock.

Theory of operation
-------------------
The command runs in a `ProcessTree`, so that it and all its children can be found. They must
not outlive the lock, which can end in three ways:

* The command exits. Its remaining children are killed, and then the lock is released.
* The lease is lost. The holder knows that a tenth of the TTL before the group can grant the lock again;
  see `mosaik.coordination.lease`. SIGTERM is sent at once, and SIGKILL after half of that margin.
* This process is killed. The tree then ends with it.

None of this works while this process is suspended. Only the fencing token protects against that.
"""

import asyncio
import os
from collections.abc import Mapping, Sequence
from contextlib import closing
from typing import Any

import click

from mosaik._system.process_tree import ProcessTree
from mosaik.cli.cluster.clients import with_client
from mosaik.cli.cluster.connection import Exit
from mosaik.cli.options import Duration
from mosaik.cli.output import print_warning
from mosaik.cli.selection import selection
from mosaik.client import Client
from mosaik.coordination import Lock, LockLease
from mosaik.coordination.lease import TRUSTED_FRACTION
from mosaik.errors import LeaseLost, LockUnavailable


@click.command()
@with_client
@click.argument("name")
@click.argument("command", metavar="-- COMMAND [ARG]...", nargs=-1, required=True)
@click.option(
    "--ttl",
    type=Duration(),
    default=10.0,
    help="Time after which a silent holder loses the lock.  [default: 10]",
)
@click.option(
    "--wait",
    type=Duration(),
    help="Give up if the lock is not free within this time.  [default: no limit]",
)
async def lock(
    client: Client[Any, Any, Any], name: str, command: Sequence[str], ttl: float, wait: float | None
) -> int:
    """Run COMMAND while holding the lock NAME of a KeyValue group.

    COMMAND gets the fencing token in MOSAIK_LOCK_TOKEN and the name in MOSAIK_LOCK_NAME. Signals are
    forwarded to it. If the lock is lost, it and its children get SIGTERM, and SIGKILL a twentieth of
    the TTL later; on Windows they are killed at once. Children that outlive COMMAND are killed too.

    COMMAND cannot be stopped while `mosaik lock` itself is suspended. Neither can a child that has started
    its own session, as a daemon does. COMMAND can read standard input, but has no controlling terminal, so
    it cannot prompt for a password.

    Exits with the status of COMMAND, or with 128 plus the number of the signal that ended it. Exits with 75
    if the lock was not acquired, and with 76 if it was lost.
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
        with closing(ProcessTree()) as tree:
            status = await _run(command, environment, lease, tree)
    except OSError as error:
        print_warning(f"cannot run {command[0]!r}: {error.strerror}")
        return Exit.NO_SUCH_PROGRAM if isinstance(error, FileNotFoundError) else Exit.CANNOT_RUN
    finally:
        await lease.release()
    if status is None:
        raise LeaseLost(
            f"the lock {name!r} was lost, so the command was stopped; check "
            f"`mosaik status{selection()}`, or use a longer --ttl"
        )
    return status


async def _run(
    command: Sequence[str], environment: Mapping[str, str], lease: LockLease, tree: ProcessTree
) -> int | None:
    """Run the command, and return its exit status as a shell reports it.

    If the lock is lost first, stop the command and its children, and return None.
    """
    process = tree.start(command, environment)
    exited = asyncio.create_task(asyncio.to_thread(process.wait))
    lost = asyncio.create_task(lease.lost())
    await asyncio.wait([exited, lost], return_when=asyncio.FIRST_COMPLETED)
    lost.cancel()
    if lease.is_held:
        status = exited.result()
        return status if status >= 0 else 128 - status
    tree.terminate()
    await asyncio.wait([exited], timeout=lease.ttl * (1 - TRUSTED_FRACTION) / 2)
    tree.kill()
    await exited
    return None
