"""Mistaken requests are refused. The differential test has more of those that etcd refuses too."""

import re

import pytest

from mosaik.etcd.decoding import Malformed, decode_json, decode_protobuf
from mosaik.etcd.messages import pb
from tests.etcd.support import (
    Failed,
    GrpcClient,
    etcd_address,
    gateway,
)
from tests.support.members import Member


@pytest.mark.parametrize(
    ("fields", "expected"),
    [
        ('"value": "10.0.0.1:80"', ".value must be standard base64"),
        ('"value": "YWFh="', ".value must be standard base64"),
        ('"result": "not_equal"', ".result must be one of EQUAL, GREATER, LESS, NOT_EQUAL"),
        ('"target": 9', ".target must be one of"),
        ('"version": true', ".version must be a 64-bit integer"),
        ('"version": 1, "version": 2', ".version has two values"),
        ('"mod_revision": 1, "modRevision": 2', ".modRevision has two values"),
        ('"version": 1, "lease": 2', " has both version and lease"),
    ],
)
def test_json_with_a_mistake_is_refused_with_its_place(fields: str, expected: str) -> None:
    with pytest.raises(Malformed, match=re.escape(f"request.compare[0]{expected}")):
        decode_json(pb.TxnRequest, b'{"compare": [{%b}]}' % fields.encode(), is_complete=True)


@pytest.mark.parametrize("depth", [60, 2000])
def test_json_nested_too_deeply_is_refused(depth: int) -> None:
    data = b'{"success": [{"request_txn": ' * depth + b"{}" + b"}]}" * depth
    with pytest.raises(Malformed):
        decode_json(pb.TxnRequest, data, is_complete=True)


def test_json_stream_waits_only_for_a_request_that_is_cut_off() -> None:
    cls = pb.AuthenticateRequest
    data = r' {"other": [{}, true, -1.5e3], "name": "é}\u00e9"}'.encode()
    for size in range(len(data)):
        assert decode_json(cls, data[:size], is_complete=False) == (None, 0)
    assert decode_json(cls, data * 2, is_complete=False) == (cls(name="é}é"), len(data))
    with pytest.raises(Malformed):
        decode_json(cls, b"{name: 1}", is_complete=False)


def test_protobuf_field_is_ignored_if_unknown_and_refused_if_mistyped() -> None:
    assert decode_protobuf(pb.TxnRequest, b"\x0a\x02\x78\x01") == pb.TxnRequest(compare=[{}])
    with pytest.raises(Malformed, match="result has the wrong wire type"):
        decode_protobuf(pb.TxnRequest, b"\x0a\x02\x0a\x00")


async def test_mistaken_requests_change_nothing(member: Member, client: GrpcClient) -> None:
    put = {"request_put": {"key": b"a"}}
    for name in ("result", "target"):
        with pytest.raises(Failed, match=r"^3 "):
            await client.call("Txn", compare=[{"key": b"a", name: 9}], success=[put])
    watch = client.open("Watch")
    await watch.send(create_request={"key": b"a", "filters": [2]})
    assert "NOPUT or NODELETE" in (await watch.receive()).cancel_reason
    await watch.send_bytes(b"\0\0\0\0\5\n")
    watch.end()
    with pytest.raises(Failed, match=r"^13 unexpected EOF"):
        await watch.receive()
    async with gateway(etcd_address(member)) as http:
        reply = await http.post("/v3/kv/put", content='{"key": "YQ=="}, "lease": 1}')
        assert reply.status_code == 400
    assert (await client.call("Range", key=b"a")).header.revision == 1
