"""The service under FastAPI. It connects to the `mosaik node` that runs it, or else embeds a member."""

from typing import Annotated

from fastapi import FastAPI, Header
from shop import NewOrder, Order, Page, Shop

from mosaik import MosaikError
from mosaik.web import Member, error_handler

member = Member(Shop)
app = FastAPI(lifespan=member.lifespan, exception_handlers={MosaikError: error_handler})


@app.post("/customers/{customer}/orders", status_code=201)
async def place(
    customer: str, new: NewOrder, idempotency_key: Annotated[str, Header(min_length=1)]
) -> Order:
    key = (customer, idempotency_key)  # Each customer has its own keys, and its own share of them.
    return (await member.group.execute(Shop.place(customer, new), idempotency_key=key)).result


@app.get("/customers/{customer}/orders")
async def page(customer: str, after: int = 0) -> Page:
    return await member.group.query(Shop.page(customer, after))


@app.get("/orders/{number}")
async def order(number: int) -> Order:
    return await member.group.query(Shop.order(number))
