"""A member as a user would write it: no settings and no signal handler.

It is the `wrapper` of a `Cluster`, and takes only its addresses and its key from the configuration.
Its events and requests are those of ``mosaik node``.
"""

import asyncio
import logging
import sys
import tomllib
from pathlib import Path
from typing import Any, Final

from examples.journal import Journal
from mosaik import Digest, Group, GroupKey, Network
from mosaik.cli.node.run import _watch
from mosaik.cli.node.stdio import EventWriter, serve_requests
from mosaik.machines import ApplyContext, StateMachine
from tests.campaigns.member import replace_node_command

JOINS: Final = ("minimal", "machine", "storage")


class Numbers(StateMachine[int, None, list[int]]):
    """The numbers that were written, in their order."""

    def __init__(self) -> None:
        self.numbers: list[int] = []

    @property
    def command_type(self) -> Any:
        return int

    @property
    def query_type(self) -> Any:
        return type(None)

    @property
    def result_type(self) -> Any:
        return list[int]

    def reset(self) -> None:
        self.numbers = []

    def signature(self) -> Digest:
        return Digest("numbers")

    def apply(self, command: int, context: ApplyContext) -> list[int]:
        self.numbers.append(command)
        return []

    def query(self, query: None) -> list[int]:
        return [*self.numbers]


def _join(network: Network, join: str, directory: Path) -> Group[Any, Any, Any]:
    keyed = network.groups().with_key(GroupKey.from_file(directory.with_name("group.key")))
    if join == "minimal":
        return keyed.join()
    with_machine = keyed.with_state_machine(Numbers())
    if join == "machine":
        return with_machine.join()
    return with_machine.with_log_storage(Journal(f"{directory}/journal.db")).join()


async def main(join: str, config: Path) -> None:
    settings, report = tomllib.loads(config.read_text())["network"], EventWriter().report
    directory = config.with_suffix("")
    async with Network(
        settings["name"],
        listen=settings["listen"],
        bootstrap=settings["bootstrap"],
        data_dir=directory if join == "storage" else None,
    ) as network:
        report("listening", peer=str(network.peer))
        group = _join(network, join, directory)
        await asyncio.gather(_watch(group, report), serve_requests(group, Numbers(), report))


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    asyncio.run(main(sys.argv[1], replace_node_command()))
