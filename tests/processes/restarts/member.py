"""A member as a user would write it: no settings and no signal handler.

It prints a line once it is online, and answers each line of its input with one of JSON.
"""

import asyncio
import json
import logging
import sys
from typing import Any, Final

from examples.journal import Journal
from mosaik import Digest, Group, GroupKey, Network
from mosaik.errors import MosaikError
from mosaik.groups import Consistency
from mosaik.machines import ApplyContext, StateMachine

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


def _join(network: Network, join: str, directory: str) -> Group[Any, Any, Any]:
    keyed = network.groups().with_key(GroupKey.from_secret("the key of a group that restarts"))
    if join == "minimal":
        return keyed.join()
    with_machine = keyed.with_state_machine(Numbers())
    if join == "machine":
        return with_machine.join()
    return with_machine.with_log_storage(Journal(f"{directory}/journal.db")).join()


async def _answer(group: Group[Any, Any, Any], request: str) -> object:
    if request == "leader":
        report = await group.inspect()
        return f"{report.cluster_id} {report.leader}" if report.has_quorum else None
    if request == "read":
        return await group.query(None, Consistency.STRONG)
    try:
        await group.execute(int(request))
    except MosaikError:
        return False
    return True


async def main(join: str, directory: str, listen: str, *nodes: str) -> None:
    data_dir = directory if join == "storage" else None
    async with Network("restarts", listen=listen, bootstrap=nodes, data_dir=data_dir) as network:
        group = _join(network, join, directory)
        await group.when().online()
        print(json.dumps("online"), flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await _answer(group, line.strip())), flush=True)


if __name__ == "__main__":
    logging.basicConfig(level=logging.INFO, format="%(asctime)s %(message)s")
    asyncio.run(main(*sys.argv[1:]))
