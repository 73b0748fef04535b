"""Compare mosaik with the installed etcd: ``python -m tests.etcd.differential --requests 100000``.

Each round has its own seed and starts both servers empty. The exit status is 1 if a reply differs.
"""

import argparse
import asyncio
import multiprocessing
import os
import shutil
import sys
import tempfile
from collections.abc import AsyncGenerator
from concurrent.futures import ProcessPoolExecutor
from contextlib import asynccontextmanager
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Final

from tests.etcd.differential import transcript
from tests.etcd.servers import address_of, mosaik_members, real_etcd

_ROUND: Final = 5000
#: Syncs take no time there.
_MEMORY: Final = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None


@asynccontextmanager
async def _server(kind: str, members: int = 1) -> AsyncGenerator[str]:
    with tempfile.TemporaryDirectory(prefix="mosaik-etcd-", dir=_MEMORY) as directory:
        if kind == "etcd":
            async with real_etcd(Path(directory)) as address:
                yield address
        else:
            async with mosaik_members(Path(directory), members) as cluster:
                leader = await cluster.leader()
                yield address_of(next((node for node in cluster if node is not leader), leader))


async def _record(seed: int, requests: int, *, expiry: bool) -> transcript.Transcript:
    async with _server("etcd") as address:
        return await asyncio.to_thread(transcript.record, address, seed, requests, expiry=expiry)


async def _compare(options: argparse.Namespace, seed: int) -> tuple[int, list[str]]:
    recorded = await _record(seed, min(options.requests, _ROUND), expiry=True)
    async with _server(options.subject, options.members) as address:
        found = islice(transcript.differences(address, recorded), options.show)
        return transcript.count_requests(recorded), await asyncio.to_thread(lambda: list(found))


def _run_round(options: argparse.Namespace, seed: int) -> tuple[int, list[str]]:
    return asyncio.run(_compare(options, seed))


def _run_rounds(options: argparse.Namespace) -> int:
    seeds = range(options.seed, options.seed + -(-options.requests // _ROUND))
    requests = differences = 0
    # Each worker starts gRPC's threads only after it has been forked.
    with ProcessPoolExecutor(options.jobs, multiprocessing.get_context("fork")) as pool:
        results = pool.map(partial(_run_round, options), seeds)
        for seed, (count, found) in zip(seeds, results, strict=True):
            print(*found, f"seed {seed}: {count} requests, {len(found)} differences", sep="\n")
            sys.stdout.flush()
            requests, differences = requests + count, differences + len(found)
    print(f"{requests} requests, {differences} differences")
    return int(differences > 0)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--requests", type=int, default=_ROUND, help=f"in rounds of {_ROUND}")
    add("--seed", type=int, default=1, help="the seed of the first round")
    add("--jobs", type=int, default=3, help="rounds that run at the same time")
    add("--members", type=int, default=1, help="with several, the requests go to a follower")
    add("--show", type=int, default=3, help="end a round after this many differences")
    add("--subject", choices=("mosaik", "etcd"), default="mosaik", help="etcd checks the test")
    add("--record", action="store_true", help="replace the recorded replies of etcd")
    add("--replay", metavar="HOST:PORT", help="compare an empty server with the recorded replies")
    options = parser.parse_args()
    if options.replay:
        recorded = transcript.load()
        found = list(islice(transcript.differences(options.replay, recorded), options.show))
        print(*found, f"{len(found)} differences", sep="\n")
        return int(bool(found))
    if shutil.which("etcd") is None:
        parser.error("etcd is not installed (Debian: etcd-server)")
    if options.record:
        transcript.save(asyncio.run(_record(options.seed, options.requests, expiry=False)))
        return 0
    return _run_rounds(options)


if __name__ == "__main__":
    sys.exit(main())
