"""The ``mosaik`` command.

This package only parses arguments and prints results. The work is done by `mosaik.admin` (stores of
stopped nodes), `mosaik.client` (running nodes) and `mosaik.testing`.
"""

import sys
from collections.abc import Sequence

from mosaik._system.held_signals import holding_signals, unblock_signals


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the command line, by default ``sys.argv[1:]``, and return the exit status.

    The commands for a running cluster have more statuses; see `mosaik.cli.cluster.connection.Exit`.
    """
    if next(iter(sys.argv[1:] if arguments is None else arguments), None) != "node":
        from mosaik._system.signals import interrupted_by_sigterm

        with interrupted_by_sigterm():
            unblock_signals()
            return _run(arguments)
    # A node may get signals at any time, and its imports take long. So they all come after this.
    with holding_signals():
        unblock_signals()
        from mosaik._system.inheritance import at_start

        at_start()
        from mosaik._system.service_manager import service_manager

        with service_manager.attached():
            return _run(arguments)


def _run(arguments: Sequence[str] | None) -> int:
    from mosaik.cli.app import cli, run_command

    return run_command(cli, arguments)
