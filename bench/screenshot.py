"""``python -m bench.screenshot`` regenerates the picture of the dashboard in the documentation.

It shows three real nodes under load, with tasks and a failed timer, after the leader was restarted.
"""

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
from bench.screenshot_shop import Shop
from mosaik import Client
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
            machine="bench.screenshot_shop:Shop",
            snapshots={"entries": 5_000},
        )
        enable_monitoring(cluster)
        for number, node in enumerate(cluster, 1):
            node.settings["network"]["node_name"] = f"shop-{number}"
            node.settings["network"]["zone"] = f"eu-{number}"
        async with (
            chromium() as browser,
            cluster,
            cluster.client(timeout=60, node_name="web") as client,
        ):
            await cluster.wait_online()
            await client.execute(Shop.reserve(-1))
            load = asyncio.create_task(_order_forever(client))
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
            await page.wait_for_selector("#health.warning")
            picture = await page.screenshot(full_page=True)
            load.cancel()
    # A palette makes the file a third of the size.
    image = Image.open(io.BytesIO(picture)).convert("RGB")
    image.quantize(256, Image.Quantize.MAXCOVERAGE, kmeans=1).save(PICTURE, optimize=True)


async def _order_forever(client: Client[Any, Any, Any]) -> None:
    for first in count(step=25):
        orders = (Shop.place(first + each, f"customer {each}") for each in range(25))
        await asyncio.gather(asyncio.sleep(0.05), *map(client.execute, orders))


if __name__ == "__main__":
    asyncio.run(main())
