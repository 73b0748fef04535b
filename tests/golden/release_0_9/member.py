"""``mosaik node`` with a collection beside its groups, under both 0.9.0 and this release.

It is the `wrapper` of a `Cluster`. At each start, it appends its process id to the collection, and reports
the contents in the event ``starts``.
"""

import asyncio
import os
import sys
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from unittest.mock import patch

from mosaik import GroupKey, Network
from mosaik.cli import main as mosaik
from mosaik.cli.node.stdio import EventWriter
from mosaik.collections import Vec
from mosaik.config import Config

KEY = GroupKey.from_secret(b"the key of the members' collection")
COLLECTION = "starts"


def main() -> int:
    writer = EventWriter()

    async def record_start(network: Network) -> None:
        starts = Vec.writer(network, COLLECTION, int, key=KEY)
        await starts.when().online()
        await starts.push_back(os.getpid())
        writer.report("starts", pids=list(starts))
        await asyncio.Event().wait()  # The group would stop without its handle.

    @asynccontextmanager
    async def with_collection(config: Config) -> AsyncGenerator[Network]:
        async with Network(config=config) as network:
            task = asyncio.create_task(record_start(network))
            try:
                yield network
            finally:
                task.cancel()

    with patch.multiple("mosaik.cli.node.run", Network=with_collection, EventWriter=lambda: writer):
        return mosaik(sys.argv[sys.argv.index("node") :])


if __name__ == "__main__":
    sys.exit(main())
