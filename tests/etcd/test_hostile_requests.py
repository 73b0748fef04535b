"""No request to the etcd port stops the group."""

from random import Random
from typing import Any

import pytest

from mosaik.etcd.messages import METHODS
from tests.etcd.support import Failed, GrpcClient

WRITES = ["Put", "DeleteRange", "Txn", "Compact", "LeaseGrant", "LeaseRevoke", "Unlock"]
NUMBERS = [-(2**63), -1, 2**31, 2**63 - 1, *[0, 1, 2, 3] * 3]
KEYS = [b"", b"\0", b"a", b"a", b"b", b"a/1", b"\xff", "\U0010ff00".encode(), b"\xff" * 4096]


def draw(rng: Random, message: Any, depth: int = 0) -> dict[str, Any]:
    """Return extreme values for some fields of a message's descriptor."""
    fields: dict[str, Any] = {}
    for field in message.fields:
        if field.name != "key" and (depth > 4 or rng.random() < 0.5):
            continue
        if field.message_type is None:
            choices: dict[int, list[Any]] = {
                field.TYPE_BYTES: KEYS,
                field.TYPE_BOOL: [False, True],
                field.TYPE_INT64: NUMBERS,
            }
            fields[field.name] = rng.choice(choices.get(field.type, [0, 1, 2, 3, 4]))
        else:
            parts = [draw(rng, field.message_type, depth + 1) for _ in range(rng.randint(1, 2))]
            fields[field.name] = parts[0] if field.has_presence else parts
    return fields


@pytest.mark.slow
async def test_extreme_writes_succeed_or_are_refused(client: GrpcClient) -> None:
    rng, succeeded, refusals = Random(0), set[str](), set[str]()
    for name in rng.choices([*WRITES, "Txn", "Txn"], k=1500):
        try:
            await client.call(name, **draw(rng, METHODS[name].request.DESCRIPTOR))
            succeeded.add(name)
        except Failed as error:
            refusals.add(str(error))
    assert succeeded == set(WRITES)
    assert not [
        each for each in refusals if each.startswith(("13 ", "14 "))
    ]  # internal, unavailable
    await client.call("Put", key=b"last")
