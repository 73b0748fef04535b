"""``python -m bench.screenshot`` regenerates the picture of the dashboard in the documentation.

It shows three real nodes under load, after the leader was killed and restarted.
"""

from __future__ import annotations

import asyncio
import io
import logging
import tempfile
from itertools import count
from typing import Any, Final

from PIL import Image

from bench.browser import chromium, find_chromium
from bench.groups.on_mosaik import enable_monitoring, monitoring_url
from bench.report import DOCS
from mosaik import Client
from mosaik.machines.key_value import Put
from mosaik.testing import Cluster

__all__ = ["main"]

PICTURE: Final = DOCS / "images" / "dashboard.png"


async def main() -> None:
    """Write the picture. It takes about forty seconds."""
    if find_chromium() is None:
        raise SystemExit("Chromium is not on the PATH; install it first")
    logging.getLogger("mosaik").setLevel(logging.ERROR)  # the client warns of the killed node
    with tempfile.TemporaryDirectory() as directory:
        cluster = Cluster(
            directory,
            network="orders",
            machine="mosaik.machines:KeyValue",
            snapshots={"entries": 20_000},
        )
        enable_monitoring(cluster)
        async with chromium() as browser, cluster, cluster.client(timeout=60) as client:
            await cluster.wait_online()
            load = asyncio.create_task(_put_forever(client))
            first = await cluster.leader()
            pages = {
                node: await browser.new_page(viewport={"width": 1200, "height": 800})
                for node in cluster
                if node is not first
            }
            for node, page in pages.items():
                await page.goto(monitoring_url(node))
            await asyncio.sleep(9)
            await first.kill()
            page = pages[await cluster.leader()]  # Only the leader measures the commit latency.
            await first.start()
            await asyncio.sleep(14)
            await page.wait_for_selector("#health.ok")
            picture = await page.screenshot(full_page=True)
            load.cancel()
    # A palette makes the file a third of the size.
    image = Image.open(io.BytesIO(picture)).convert("RGB")
    image.quantize(256, Image.Quantize.MAXCOVERAGE, kmeans=1).save(PICTURE, optimize=True)


async def _put_forever(client: Client[Any, Any, Any]) -> None:
    for batch in count():
        puts = (Put(f"order/{batch % 100}/{number}", b"x" * 100) for number in range(100))
        await asyncio.gather(asyncio.sleep(0.025), *map(client.execute, puts))


if __name__ == "__main__":
    asyncio.run(main())
