"""Three members in one process, which every release since 0.13 can run.

``old_group.py URL URL URL`` starts them in the directories ``0`` to ``2``, adds a large value, and prints the
number of values that each member has. Warnings go to standard error.
"""

import asyncio
import sys
from contextlib import AsyncExitStack

from mosaik import ConsensusConfig, GroupKey, Network
from mosaik.machines import Map

KEY = GroupKey.from_secret("a key for the tests of old stores")
CONFIG = ConsensusConfig(bootstrap_expect=3, election_timeout=1)
#: The first value. It fills several pages of a database.
FIRST = b"the first value " * 4096


async def main(urls: list[str]) -> None:
    async with asyncio.timeout(120), AsyncExitStack() as stack:
        nodes: list[Network] = []
        for number in range(3):
            known = [address for each in nodes for address in each.addresses]
            node = Network("test", data_dir=str(number), listen="127.0.0.1:0", bootstrap=known)
            nodes.append(await stack.enter_async_context(node))
        builders = [each.groups().with_key(KEY).with_consensus_config(CONFIG) for each in nodes]
        groups = [
            builder.with_state_machine(Map(int, bytes)).with_log_storage(url).join()
            for builder, url in zip(builders, urls, strict=True)
        ]
        await asyncio.gather(*(each.when().online() for each in groups))
        count = await groups[0].query(Map.Size())
        await groups[0].execute(Map.Insert(count, bytes(len(FIRST)) if count else FIRST))
        print(*[await each.query(Map.Size()) for each in groups])


if __name__ == "__main__":
    asyncio.run(main(sys.argv[1:]))
