"""Nothing that is shown without authentication has a value from which a right follows."""

import logging
import os
from base64 import b64encode, urlsafe_b64encode
from contextlib import suppress
from pathlib import Path
from typing import Unpack

import pytest

from mosaik import GroupKey, MosaikError, Network
from mosaik.collections import Dict
from mosaik.machines import Counter
from mosaik.primitives.peer import SecretKey
from mosaik.protocol.identity.key import shared_secret
from mosaik.tickets import Hs256, Jwt, JwtTicketBuilder
from tests.monitoring.endpoint import http_client
from tests.support.members import Member, Members, Settings
from tests.support.probes import replica_of
from tests.waiting import until

pytestmark = pytest.mark.real_time  # The endpoint has its own event loop.

ISSUER_SECRET = bytes(range(7, 39))
ISSUER = Hs256(ISSUER_SECRET)
VALIDATOR = Jwt.with_key(ISSUER)
OTHER_VALIDATOR = VALIDATOR.allow_issuer("issuer")
TICKETS = JwtTicketBuilder(ISSUER).issuer("issuer").expires_in(3600)
PAGES = ("/status", "/metrics", "/dashboard/data", "/readyz", "/healthz")


def forms(value: bytes) -> list[bytes]:
    """Return the last 18 bytes in each encoding. Outputs may have a prefix, which proves nothing."""
    found = [value[-18:], value[-18:].hex().encode(), repr(value[-18:])[2:-1].encode()]
    for part in (value[-18 - shift :][:18] for shift in range(3)):  # Base64 has three alignments.
        found += [b64encode(part), urlsafe_b64encode(part)]
    return found


def values_of(name: str, key: GroupKey) -> dict[str, bytes]:
    return {
        f"the secret of {name}": key._secret,
        f"the fingerprint of {name}": key.fingerprint,
        f"the lineage of {name}": key.lineage,
        f"the secret that signs the event ids of {name}": shared_secret(key),
    }


async def read_public_outputs(member: Member) -> dict[str, bytes]:
    network = member.network
    async with http_client(f"http://{network.monitoring_address}") as http:
        outputs = {page: (await http.get(page)).content for page in PAGES}
    assert member.group.id.hex().encode() in outputs["/status"]
    return {**outputs, "the catalog": replica_of(member.group).node.entry().raw}


async def test_no_public_output_has_a_value_from_which_a_right_follows(
    members: Members, caplog: pytest.LogCaptureFixture, tmp_path: Path
) -> None:
    caplog.set_level(logging.DEBUG, "mosaik")
    key, public = GroupKey.generate(), GroupKey.from_validator(VALIDATOR)
    both, credential = key.successor(), key.issue("ops", role="operator")
    members.defaults = Settings(key=key, steps=lambda it: it.require_ticket(VALIDATOR))
    seeds = [os.urandom(32) for _ in range(4)]
    identities = [SecretKey.from_bytes(each) for each in seeds]

    async def add(identity: SecretKey, **settings: Unpack[Settings]) -> Member:
        network = {"monitoring": "127.0.0.1:0", "identity": identity}
        member = await members.add(Settings(network=network), **settings)
        member.network.discovery().add_ticket(TICKETS.build(member.peer))
        return member

    first, second = await add(identities[0]), await add(identities[1])
    await members.form(2)
    node: Network = first.network
    limits = Dict.writer(
        node, "limits", str, int, key=public, tickets=[VALIDATOR], storage="sqlite"
    )
    producer = node.streams().producer(str, name="orders", key=key).build()
    caller = {"identity": identities[2], "tickets": [TICKETS.build(identities[2].peer)]}
    async with first.client(Counter(), key=credential, **caller) as client:
        await client.execute(Counter.Increment(1))
        await first.group.snapshot()
        for member in (first, second):
            await member.group.replace_key(both)
        with suppress(MosaikError):
            async with first.operator(key=GroupKey.generate()) as stranger:
                await stranger.status()
        # A node with another validator, which it and the members compare with theirs.
        odd = await add(identities[3], steps=lambda it: it.require_ticket(OTHER_VALIDATOR))
        odd.join()
        await until(lambda: "ticket.0 is" in caplog.text, 30)
        outputs = {
            f"{name} of node {number}": output
            for number, member in enumerate(members)
            for name, output in (await read_public_outputs(member)).items()
        }
    await producer.close()
    await limits.close()
    await members.stop()
    outputs["the log"] = "\n".join(
        [caplog.text, *(repr(vars(it)) for it in caplog.records)]
    ).encode()

    values: dict[str, bytes] = {
        **values_of("the key", key),
        **values_of("its successor", both.keys[0]),
        **values_of("the key from the validator", public),
        **values_of("the collection's key", public.derive("limits")),
        **{f"the key of node {n}": each for n, each in enumerate(seeds)},
        "the credential's secret": credential._secret,
        "the issuer's secret": ISSUER_SECRET,
        "the issuer's fingerprint": ISSUER.fingerprint,
        "the validator's signature": VALIDATOR.signature,
        "the other validator's signature": OTHER_VALIDATOR.signature,
    }
    assert key.fingerprint.short.encode() in outputs["/status of node 0"], "members are comparable"
    assert [
        f"{place} has {name}"
        for name, value in values.items()
        for place, output in outputs.items()
        if any(form in output for form in forms(bytes(value)))
    ] == []
