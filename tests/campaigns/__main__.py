"""Run workloads on three processes under faults, and print their counters as JSON.

A workload's options follow its name, as in `backups:kills=4,outage=10`. `all` stands for keys, tasks,
backups, leases, witnesses, mixed-code, corrections, floods and long-queries, in sizes that fit together.
backups needs rclone.
"""

import argparse
import inspect
import logging
from typing import Final

import msgspec

from tests.campaigns.command_line import print_counts, storage_of
from tests.campaigns.runner import run
from tests.campaigns.workload import Workload
from tests.campaigns.workloads.backups.workload import Backups
from tests.campaigns.workloads.clients.calls import ClientCounter, ClientHistory
from tests.campaigns.workloads.clients.fencing import Fencing
from tests.campaigns.workloads.clients.watchers import Watchers
from tests.campaigns.workloads.corrections import Corrections
from tests.campaigns.workloads.endurance.workload import Endurance
from tests.campaigns.workloads.floods import Floods
from tests.campaigns.workloads.keys.workload import Keys
from tests.campaigns.workloads.kills import Kills
from tests.campaigns.workloads.leases.workload import Leases
from tests.campaigns.workloads.long_queries import LongQueries
from tests.campaigns.workloads.mixed_code.workload import MixedCode
from tests.campaigns.workloads.restarts.workload import Restarts
from tests.campaigns.workloads.tasks.workload import Tasks
from tests.campaigns.workloads.witnesses.workload import Witnesses
from tests.storage.backends.sql.servers import KINDS, start_private_server

_CLASSES: Final[list[type[Workload]]] = [
    *(Keys, Tasks, Backups, Leases, Witnesses, MixedCode, Floods, LongQueries),
    *(Kills, Restarts, Endurance, ClientCounter, ClientHistory, Fencing, Watchers, Corrections),
]
_WORKLOADS: Final = {each.name: each for each in _CLASSES}
_ALL: Final = (
    "mixed-code tasks leases witnesses corrections floods long-queries "
    "keys:keys=2000 backups:kills=2,points=5,outage=20"
)


def _options_of(name: str) -> dict[str, object]:
    parameters = inspect.signature(_WORKLOADS[name]).parameters
    return {each.name: each.default for each in parameters.values()}


def _create(text: str) -> list[Workload]:
    if text == "all":
        return [workload for each in _ALL.split() for workload in _create(each)]
    name, _, given = text.partition(":")
    try:
        options = _options_of(name)
        for option, value in (each.split("=") for each in given.split(",") if each):
            options[option] = msgspec.convert(value, type(options[option]), strict=False)
        return [_WORKLOADS[name](**options)]
    except KeyError as error:
        raise argparse.ArgumentTypeError(f"{error} is unknown; see --help") from error
    except (ValueError, msgspec.ValidationError) as error:
        raise argparse.ArgumentTypeError(f"{text}: {error}") from error


def _describe(name: str) -> str:
    options = ",".join(f"{option}={default}" for option, default in _options_of(name).items())
    return f"  {name}:{options}".rstrip(":")


def main() -> None:
    """Run once, and keep the members' files if that fails."""
    parser = argparse.ArgumentParser(
        prog=f"python -m {__package__}",
        description=__doc__,
        epilog="\n".join(["workloads:", *map(_describe, _WORKLOADS)]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("workload", nargs="+", type=_create)
    parser.add_argument("--faults", type=int, help="of each workload; by default one of each kind")
    parser.add_argument("--minutes", type=float, default=0, help="the least duration")
    parser.add_argument("--seed", type=int, default=0)
    parser.add_argument("--backend", default="sqlite")
    parser.add_argument("--kill-server", action="store_true", help="kills also hits the database")
    options = parser.parse_args()
    workloads: list[Workload] = [workload for each in options.workload for workload in each]
    server = None
    if options.kill_server:
        if not isinstance(kills := workloads[0], Kills) or options.backend not in KINDS:
            parser.error("--kill-server needs the workload kills, and a --backend with a server")
        server = kills.server = start_private_server(KINDS[options.backend])
    logging.getLogger("mosaik.admin").setLevel(logging.ERROR)  # Each restore gives the same advice.
    length = {"faults": options.faults, "seconds": 60 * options.minutes}
    with storage_of(options.backend, server) as storage:
        print_counts(
            "campaign", lambda at: run(at, *workloads, seed=options.seed, storage=storage, **length)
        )


if __name__ == "__main__":
    main()
