"""Run three members with read leases, locks, watches, streams, timers, tasks, indexes and failing commands.

They keep their rows on disk, and run backfills, process tasks and purges. They have idempotency keys, rows
that expire, a continuous backup and witness reads. Meanwhile they are killed, paused, partitioned and
deployed with other code in turn, with one upgrade, two releases with additions, and one key rotation. The
run fails if a check of the clients' history does, or if a member's memory, descriptors or disk grow after
the first sixth of the run. In less than about twenty minutes, they may not have levelled off by then.
"""

from __future__ import annotations

import argparse
import asyncio
import shutil
import sys
import tempfile
from pathlib import Path

from tests.endurance.member import fail_on_unhandled_error
from tests.endurance.run import Run, make_cluster
from tests.endurance.usage import trends
from tests.processes.support.kills import storage_of


async def _run(directory: Path, storage: str, options: argparse.Namespace) -> None:
    cluster = make_cluster(directory, storage)
    try:
        await cluster.start()
        run = Run(cluster, 60 * options.minutes, options.seed, large_values=options.large_values)
        async with asyncio.TaskGroup() as tasks:
            guard = tasks.create_task(fail_on_unhandled_error())
            counts = await run.run()
            guard.cancel()
    finally:
        await cluster.kill()
        cluster.kill_remaining()
    print(*(f"{name:<24}{count:>9}" for name, count in sorted(counts.items())), sep="\n")
    found = trends(run.samples)
    print(f"{'member':<8}{'resource':<12}{'early':>8}{'late':>8}{'limit':>8}")
    for each in found:
        figures = f"{each.early:8.1f}{each.late:8.1f}{each.limit:8.1f}"
        print(
            f"{each.member:<8}{each.resource:<12}{figures}  {'flat' if each.is_flat else 'GROWS'}"
        )
    assert all(each.is_flat for each in found), "a member's usage grows"


def main() -> None:
    """Run once, and keep the members' files if that fails."""
    parser = argparse.ArgumentParser(prog="python -m tests.endurance", description=__doc__)
    parser.add_argument("--minutes", type=float, default=60)
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--backend", default="sqlite")
    parser.add_argument("--large-values", action="store_true", help="add values of up to 1 MiB")
    options = parser.parse_args()
    directory = Path(tempfile.mkdtemp(prefix="mosaik-endurance-"))
    try:
        with storage_of(options.backend) as storage:
            asyncio.run(_run(directory, storage, options))
    except BaseException:  # including Ctrl-C: keep the files for inspection
        print(f"the stores and logs are in {directory}", file=sys.stderr)
        raise
    shutil.rmtree(directory)


if __name__ == "__main__":
    main()
