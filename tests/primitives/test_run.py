"""Tests that runs hold exactly the entries that `seal` produces, and that decoding checks everything."""

import struct
from itertools import pairwise
from typing import Any
from zlib import crc32

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.errors import CodecError
from mosaik.primitives.entry import (
    HEADER_SIZE,
    MAX_ENTRY_SIZE,
    Corruption,
    Entry,
    EntryKind,
    join_sealed,
    seal,
)
from mosaik.primitives.run import (
    RECORD_HEADER,
    RUN_BYTES,
    RUN_VERSION,
    Entries,
    Run,
    decode_run,
    decode_runs,
    join_runs,
    runs_of,
    seal_runs,
    skip_inner_commands,
)

COMMAND = EntryKind.COMMAND
PAYLOADS = st.lists(
    st.binary(max_size=8) | st.sampled_from([255, 256, RUN_BYTES // 3, RUN_BYTES]).map(bytes),
    min_size=1,
    max_size=24,
)


def sealed_singly(payloads: list[bytes]) -> list[Entry[Any]]:
    entries: list[Entry[Any]] = []
    for index, payload in enumerate(payloads, 5):
        entries.append(seal(COMMAND, index, 2, 9, payload, entries[-1].checksum if entries else 7))
    return entries


def sealed_in_runs(payloads: list[bytes], cuts: set[int]) -> list[Run]:
    runs: list[Run] = []
    for start, stop in pairwise(sorted({0, *cuts, len(payloads)})):
        previous = runs[-1].checksums[-1] if runs else 7
        runs += seal_runs(COMMAND, 5 + start, 2, 9, payloads[start:stop], previous)
    return runs


@pytest.mark.slow
@settings(max_examples=40)
@given(PAYLOADS, st.sets(st.integers(0, 24)), st.slices(24))
def test_any_division_into_runs_gives_the_entries_of_seal(
    payloads: list[bytes], cuts: set[int], chosen: slice
) -> None:
    expected, runs = sealed_singly(payloads), sealed_in_runs(payloads, cuts)
    part = Entries[Any](runs)[chosen]
    assert list(part) == expected[chosen]
    assert [
        each for run in runs_of(part) for each in Entries[Any]([decode_run(run.encoded)])
    ] == part
    for division in (runs, runs_of(expected), decode_runs(join_runs(runs), first=5)):
        entries: Entries[Any] = Entries(division)
        fields = [msgspec.structs.astuple(each) for each in entries]
        assert fields == [msgspec.structs.astuple(each) for each in expected]
        assert [entries[at] for at in range(-len(entries), len(entries))] == expected * 2
        assert [each for run in division for each in run.sealed_entries()] == [
            each.sealed for each in expected
        ]
        assert sum(run.size for run in division) == len(join_sealed(expected))
        assert all(run.size <= RUN_BYTES or run.first == run.last for run in division)


def test_decode_runs_reads_single_sealed_entries() -> None:
    entries = sealed_singly([b"a", b"", b"c"])
    assert Entries[Any](decode_runs(join_sealed(entries))) == entries


def test_decode_runs_detects_every_flipped_bit_and_every_cut_inside_a_record() -> None:
    runs = sealed_in_runs([b"a", b"bb", b"", b"d"], {3})
    blob = join_runs(runs)
    for at in range(len(blob)):
        for bit in range(8):
            with pytest.raises(Corruption):
                decode_runs(blob[:at] + bytes([blob[at] ^ 1 << bit]) + blob[at + 1 :])
        if at not in {0, len(runs[0].encoded)}:
            with pytest.raises(Corruption, match="truncated"):
                decode_runs(blob[:at])


@pytest.mark.parametrize(
    ("first", "term", "time_ms", "link", "reason"),
    [
        (8, 2, 9, 0, "entry 8 is stored at its position"),
        (7, 2, 9, 1, "does not continue"),
        (7, 1, 9, 0, "term or time is lower"),
        (7, 2, 8, 0, "term or time is lower"),
    ],
)
def test_decode_runs_refuses_a_run_that_does_not_follow(
    first: int, term: int, time_ms: int, link: int, reason: str
) -> None:
    [run] = sealed_in_runs([b"a", b"b"], set())
    following = seal_runs(COMMAND, first, term, time_ms, [b"c", b"d"], run.checksums[-1] ^ link)
    with pytest.raises(Corruption, match=reason) as caught:
        decode_runs(join_runs([run, *following]))
    assert caught.value.index == 7


@pytest.mark.parametrize(
    ("first", "count", "payloads"),
    [
        (1, 0, []),
        (1, 1, [b""]),
        (1, 2, [b""]),
        (1, 2, [b"", 1]),
        (1, 2, [bytes(RUN_BYTES), b""]),
        (1, 1000, [b""] * 1000),
        ((1 << 64) - 1, 2, [b"", b""]),
    ],
)
def test_decode_run_refuses_a_malformed_run_with_a_valid_crc(
    first: int, count: int, payloads: list[object]
) -> None:
    body = bytes(4 * count) + msgspec.msgpack.encode(payloads)
    head = RECORD_HEADER.pack(RUN_VERSION, COMMAND, count, len(body), first, 1, 1, 0, 0)[:36]
    with pytest.raises(Corruption, match="malformed"):
        decode_run(head + struct.pack(">I", crc32(head + body)) + body)


def test_seal_runs_refuses_a_payload_that_exceeds_an_entry() -> None:
    with pytest.raises(CodecError, match="does not fit an entry"):
        seal_runs(COMMAND, 1, 1, 1, [b"", bytes(MAX_ENTRY_SIZE - HEADER_SIZE + 1)], 0)


def test_entries_without_runs_are_an_empty_sequence() -> None:
    entries: Entries[Any] = Entries(seal_runs(COMMAND, 1, 1, 1, [], 0))
    assert (len(entries), list(entries), entries[:3]) == (0, [], [])
    with pytest.raises(IndexError):
        entries[0]


def test_part_does_not_give_a_valid_crc_to_a_payload_that_changed_in_memory() -> None:
    [run] = seal_runs(EntryKind.COMMAND, 1, 1, 0, [b"a", b"b", b"c"], 0)
    run.payloads[1] = b"x"
    assert decode_runs(run.part(2, 3).encoded)[0].payloads == [b"b", b"c"]


def test_skip_inner_commands_keeps_other_kinds_and_both_ends_of_each_term() -> None:
    runs: list[Run] = []
    for kind, term, count in (
        *((COMMAND, 1, 3), (COMMAND, 1, 1), (COMMAND, 2, 3)),
        *((EntryKind.MIGRATION, 2, 3), (COMMAND, 2, 1)),
    ):
        last, checksum = (runs[-1].last, runs[-1].checksums[-1]) if runs else (0, 0)
        runs += seal_runs(kind, last + 1, term, 1, [b""] * count, checksum)
    kept = skip_inner_commands(Entries[Any](runs))
    assert [entry.index for entry in kept] == [1, 4, 5, 7, 8, 9, 10, 11]
