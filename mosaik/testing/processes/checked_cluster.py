"""The `Cluster` of the pytest fixture, which checks that every node really uses the test's store."""

import asyncio

from mosaik._util.loops import run_together
from mosaik.errors import ConfigError
from mosaik.storage.url import StorageURL
from mosaik.testing.processes.cluster import Cluster
from mosaik.testing.processes.node import ClusterNode


class CheckedCluster(Cluster):
    """A `Cluster` whose first start also waits until every node has opened the test's store.

    A node listens before it opens its store, and a majority works without the other nodes. Later
    starts are not checked, because the test may have broken a store on purpose.
    """

    _is_checked = False

    async def start(self, *, timeout: float | None = None) -> None:
        await super().start(timeout=timeout)
        if not self._is_checked:
            timeout = self._start_timeout if timeout is None else timeout
            checks = (_check_store(node, timeout) for node in self)
            await run_together(checks, until=asyncio.FIRST_EXCEPTION)
            self._is_checked = True


async def _check_store(node: ClusterNode, timeout: float) -> None:
    opened = await node.process.request("wait_store_open", timeout=timeout)
    named = StorageURL.redact(node.read_config().storage.full_url() or "memory")
    if opened != named:
        raise ConfigError(
            f"{node.name} has opened {opened}, but the test names {named}; remove what sets "
            "MOSAIK_STORAGE__ variables in the node's process, such as a `wrapper`"
        )
