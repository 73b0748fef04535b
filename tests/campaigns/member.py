"""The program of a node that several workloads share. A single workload runs on ``mosaik node``.

It is the `wrapper` of a `Cluster`, and runs instead of the command that follows it. ``mosaik node`` would
not do, because it gives all groups the same settings, and serves the requests of only the first.
"""

import argparse
import asyncio
import json
import signal
from collections.abc import Coroutine, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final

import msgspec

from mosaik import Group, Network
from mosaik._system.processes import exit_with_parent
from mosaik._system.stdin import open_stdin
from mosaik._util.loops import run_together
from mosaik.cli.config import load_key_and_machine
from mosaik.cli.node.run import _watch, configure_logging, run_async
from mosaik.cli.node.stdio import _MAX_LINE, EventWriter, ReportEvent, StdioRequest, _respond
from mosaik.config import DEFAULT_GROUP, Config
from mosaik.machines import StateMachine
from mosaik.protocol.clients.outcome_codec import OutcomeCodec
from mosaik.protocol.identity.config import ConsensusConfig
from mosaik.replica.snapshots.policy import SnapshotPolicy
from mosaik.state_machine.protocol.factory import call_named

#: The suffix of the file beside a node's configuration that has each group's settings and setup, by name.
GROUPS_SUFFIX: Final = ".groups.json"

_Joined = tuple[Group[Any, Any, Any], StateMachine[Any, Any, Any], OutcomeCodec]


class _Request(StdioRequest, frozen=True, kw_only=True):
    group: str = ""


def replace_node_command() -> Path:
    """Exit with the parent that the command line of ``mosaik node`` names, and return its ``--config``."""
    parser = argparse.ArgumentParser()
    parser.add_argument("--config")
    parser.add_argument("--parent", type=int)
    options, _ = parser.parse_known_args()
    exit_with_parent(options.parent)
    return Path(options.config)


async def _serve_requests(groups: Mapping[str, _Joined], report: ReportEvent) -> None:
    async with open_stdin(_MAX_LINE) as lines, asyncio.TaskGroup() as tasks:
        async for line in lines:
            request = msgspec.json.decode(line, type=_Request)
            tasks.create_task(_respond(request, *groups[request.group], report))


async def _serve(config: Config, settings: Mapping[str, Any], report: ReportEvent) -> None:
    def report_of(name: str, event: str, **fields: object) -> None:
        report(f"{name} {event}".strip(), **fields)

    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    loaded = {it: load_key_and_machine(config.for_group(it or DEFAULT_GROUP)) for it in settings}
    async with Network(config=config) as network:
        report("listening", peer=str(network.peer))
        groups: dict[str, _Joined] = {}
        duties: list[Coroutine[Any, Any, Any]] = [stop.wait(), _serve_requests(groups, report)]
        for name, (key, machine) in loaded.items():
            own = settings[name]
            builder = network.groups().with_key(key).with_state_machine(machine)
            builder = builder.with_consensus_config(ConsensusConfig.from_mapping(own["consensus"]))
            builder = builder.with_snapshots(SnapshotPolicy(**own["snapshots"]))
            group = builder.with_backup(**own.get("backup", {"url": None})).join()
            groups[name] = group, machine, OutcomeCodec(machine)
            duties.append(_watch(group, partial(report_of, name)))
        await run_together(duties, until=asyncio.FIRST_COMPLETED)


def _main() -> None:
    path = replace_node_command()
    config, writer = Config.load(path), EventWriter()
    settings = json.loads(path.with_suffix(GROUPS_SUFFIX).read_text())
    for own in settings.values():
        if own["setup"]:
            call_named(own["setup"], "run the setup")
    configure_logging(config.logging)
    try:
        run_async(_serve(config, settings, writer.report))
    finally:
        writer.close()


if __name__ == "__main__":
    _main()
