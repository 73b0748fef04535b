import httpx
import pytest
import shop
from api import app, member
from shop import NewOrder, Shop

from mosaik.testing import Cluster, MemoryGroup


@pytest.mark.asyncio
async def test_repeated_post_places_one_order(monkeypatch: pytest.MonkeyPatch) -> None:
    accept = httpx.MockTransport(lambda _: httpx.Response(204))
    monkeypatch.setattr(shop, "warehouse", httpx.Client(transport=accept, base_url="http://test"))
    http = httpx.AsyncClient(transport=httpx.ASGITransport(app), base_url="http://test")
    async with MemoryGroup(Shop) as member.group, http:
        key = {"Idempotency-Key": "a"}
        for _ in range(2):
            reply = await http.post("/customers/ann/orders", json={"item": "tea"}, headers=key)
            assert reply.json()["number"] == 1
        assert (await http.get("/orders/2")).status_code == 404


@pytest.mark.asyncio
@pytest.mark.mosaik(nodes=3, storage="sqlite", machine="shop:Shop")
async def test_order_survives_a_crash(cluster: Cluster) -> None:
    async with cluster:
        leader = await cluster.leader()
        await leader.execute(Shop.place("ann", NewOrder(item="tea")))
        await leader.kill()
        successor = await cluster.leader()
        assert (await successor.query(Shop.order(1))).item == "tea"
