"""Fuzz targets for bytes from disk: stores, backups, snapshots, keys and configuration files.

Checksums would keep the fuzzer from reaching the code behind them. Each format is therefore read
both as it is and with its checksums recomputed, as a bug or an attacker with write access would
leave it.
"""

import json
import struct
from collections.abc import Iterator
from compression import zstd
from typing import Any, Final
from zlib import crc32

from blake3 import blake3

from mosaik.admin.force_new import plan as recovery
from mosaik.cli.log.dump import entry_fields, format_payload
from mosaik.config import Config
from mosaik.encoding.codec import Codec
from mosaik.errors import CodecError, MosaikError
from mosaik.groups import ConsensusConfig, GroupKey
from mosaik.machines import Map
from mosaik.machines.machine.evaluation.effects import CommandEffects, CommandStatus, encode_effects
from mosaik.primitives.entry import (
    HEADER_SIZE,
    Entry,
    EntryKind,
    join_sealed,
    seal,
    split_sealed,
    unseal,
)
from mosaik.primitives.hard_state import HardState, LogId
from mosaik.primitives.membership import configuration_codec
from mosaik.primitives.run import Run, decode_run, decode_runs, join_runs, runs_of, seal_runs
from mosaik.primitives.session_header import (
    SessionHeader,
    SessionOp,
    caller_of,
    split_effects,
    stamp,
    unwrap,
    with_effects,
    wrap,
)
from mosaik.state_machine.values.result_codec import ResultCodec
from mosaik.storage.backends.rocksdb import wal as rocksdb_wal
from mosaik.storage.backends.sqlite import wal as sqlite_wal
from mosaik.storage.backup import format as backup
from mosaik.storage.backup.bucket.run_format import RunDecoder, RunEncoder, RunHeader
from mosaik.storage.backup.checked import check_backup
from mosaik.storage.backup.format import LogHeader
from mosaik.storage.contract import LogIdentity
from mosaik.storage.framework.format import metadata, segments, watermark
from mosaik.storage.url import StorageURL
from mosaik.tickets import load_signing_key, load_verifying_key
from mosaik.transport.identity import read_key_file
from tests.fuzz.examples import encodings
from tests.fuzz.target import MemoryFile, Target, round_trip
from tests.storage.snapshots import support as snapshots
from tests.tickets import forge

__all__ = ["TARGETS"]

FILE: Final = MemoryFile()

# -- entries ---------------------------------------------------------------------------------------


def _stored_runs() -> list[Run]:
    [first] = seal_runs(EntryKind.COMMAND, 1, 1, 1000, [b"a", b"\xc4\x01b", b""], 0)
    return [first, *seal_runs(EntryKind.COMMAND, 4, 1, 1001, [b"c", b"d"], first.checksums[-1])]


STORED_RUNS: Final = _stored_runs()


def reseal(data: bytes) -> bytes:
    """Rewrite the data as sealed entries with valid indices, chain and checksums."""
    result: list[bytes] = []
    index = previous = 0
    while len(data) >= HEADER_SIZE:
        head = bytearray(data[:36])
        length = min(int.from_bytes(head[4:8], "big"), len(data) - HEADER_SIZE)
        index = index + 1 if result else int.from_bytes(head[8:16], "big") % (1 << 62)
        head[4:16] = struct.pack(">IQ", length, index)
        head[32:36] = struct.pack(">I", previous)
        payload, data = data[HEADER_SIZE : HEADER_SIZE + length], data[HEADER_SIZE + length :]
        previous = crc32(payload, crc32(head))
        result += [bytes(head), struct.pack(">I", previous), payload]
    return b"".join(result)


def read_run(blob: bytes) -> None:
    run = split_sealed(blob, decode=Codec[Any](dict[str, int]).decode)
    assert join_sealed(run) == blob
    for entry in run:
        assert len(format_payload(entry, 100)) < 150
        if entry.kind is EntryKind.COMMAND:
            try:
                assert entry.session is None or entry.session.op in SessionOp
                assert isinstance(entry.command, dict)
            except CodecError:
                continue


def read_run_resealed(data: bytes) -> None:
    read_run(reseal(data))


def read_records(blob: bytes) -> None:
    decoded = decode_runs(blob)
    assert join_runs(decoded) == blob
    for run in decoded:
        assert run.size == sum(map(len, run.sealed_entries()))
        assert decode_run(run.part(run.last - 1, run.last).encoded).last == run.last


def read_record_resealed(data: bytes) -> None:
    head, body = data[:4] + len(data[40:]).to_bytes(4) + data[8:36], data[40:]
    record = head + crc32(head + body).to_bytes(4) + body
    read_records(record)


def in_place_of_runs(data: bytes) -> None:
    """Read the data in place of a segment's records. Each entry that is returned must be valid."""
    [row] = segments.pack(STORED_RUNS)
    blob = row.blob[: segments.HEAD_SIZE] + data

    def read(*_: int) -> list[tuple[int, bytes]]:
        return [(1, blob)]

    for entry in segments.read_valid(read, 1, row.last):
        assert unseal(entry.sealed).index == entry.index
    read_segment(1, blob)


def in_segment(data: bytes) -> None:
    """Pack the entries into a segment, and read it back both intact and with the raw data."""
    blob = reseal(data)
    run = split_sealed(blob)
    if not run:
        return
    [row, *_] = segments.pack(runs_of(run))
    read_segment(row.first, row.blob)
    read_segment(row.first, row.blob[: segments.HEAD_SIZE] + data)


def read_segment(first: int, blob: bytes) -> None:
    def read(start: int, end: int, limit: int) -> list[tuple[int, bytes]]:
        return [(first, blob)]

    good, last = segments.valid_prefix(first, blob)
    recovered: list[Entry[Any]] = (
        list(segments.read(read, first, good.index, 1 << 20)) if good else []
    )
    assert [entry.index for entry in recovered] == list(range(first, first + len(recovered)))
    assert good is None or recovered[-1] == good
    for index in (first, last, last + 1):
        assert segments.find(read, index).entry.index == index


def runs() -> Iterator[bytes]:
    whole: list[Entry[Any]] = []
    opened = wrap(SessionHeader(SessionOp.COMMAND, 7, 1, 1), b"\x81\xa1a\x01")
    members = next(encodings(configuration_codec))
    for kind, payload in (
        (EntryKind.CONFIG, members),
        (EntryKind.BOOTSTRAPPED, b""),
        (EntryKind.COMMAND, b"\x81\xa1a\x01"),
        (EntryKind.COMMAND, opened),
    ):
        before = whole[-1].checksum if whole else 0
        whole.append(seal(kind, len(whole) + 1, 1, 1000, payload, before))
        yield whole[-1].sealed
    yield join_sealed(whole)
    yield members


# -- the payload of a command ----------------------------------------------------------------------


def rebuild_payload(data: bytes) -> None:
    """Check that the parts of a payload account for each of its bytes."""
    effects, submitted = split_effects(data)
    header, command = unwrap(data)
    rebuilt = stamp(caller_of(submitted)) + command if header is None else wrap(header, command)
    assert data == (rebuilt if effects is None else with_effects(effects, rebuilt))


def dump_payload(data: bytes) -> None:
    """Check that ``mosaik log dump`` can print any payload."""
    entry = seal(EntryKind.COMMAND, 1, 1, 1000, data, 0)
    try:
        assert len(format_payload(entry, 100)) < 150
        json.dumps(entry_fields(entry))
    except MosaikError as error:
        raise AssertionError("the dump would end at this entry") from error


def payloads() -> Iterator[bytes]:
    command = b"\x81\xa1a\x01"
    result = ResultCodec([]).encode({"a": (1, {2.5})})
    effects = encode_effects(
        CommandEffects(CommandStatus.SUCCEEDED, result, [], [("key", b"\x01")])
    )
    for payload in (
        command,
        wrap(SessionHeader(SessionOp.COMMAND, 7, 1, 1), command),
        wrap(SessionHeader(SessionOp.COMMAND, 7, 1, 1, key=bytes(32)), command),
        wrap(SessionHeader(SessionOp.REPEAT, 7, 1, 1, key=bytes(32))),
        wrap(SessionHeader(SessionOp.CLOSE, 7)),
        wrap(SessionHeader(SessionOp.ACCESS, 0, change=b"\x90")),
    ):
        for submitted in (payload, stamp("ann") + payload):
            yield from (submitted, with_effects(b"", submitted), with_effects(effects, submitted))


# -- records, watermark, and SQLite's and RocksDB's files ------------------------------------------


def record_of(codec: metadata.MetadataCodec[Any], *, repair: bool) -> Any:
    def check(data: bytes) -> None:
        if repair:
            data = (
                struct.pack(">HI", metadata.FORMAT, metadata._checksum(metadata.FORMAT, data))
                + data
            )
        value = codec.decode(data, url="a store")
        assert codec.decode(codec.encode(value), url="a store") == value

    return check


def marks(data: bytes) -> None:
    mark = watermark.Watermark.open(FILE.with_content(data))
    assert mark is not None
    try:
        log, newest = bytes(range(32)), watermark.Mark(LogId(1, 2, 3), 4)
        mark.write_header(mark.header._replace(clean=True))
        mark.acknowledge(log, newest)
        mark.flush()
        reopened = watermark.Watermark.open(mark.path)
        assert reopened is not None
        reopened.close()
        assert reopened.header == mark.header
        assert reopened._marks == mark._marks
        assert reopened.mark(log) == newest
    finally:
        mark.close()


def marks_resealed(data: bytes) -> None:
    size = watermark.SLOT_SIZE
    slots = [data[at : at + size].ljust(size, b"\0") for at in range(0, len(data), size)]
    marks(b"".join(struct.pack(">I", crc32(slot[4:])) + slot[4:] for slot in slots))


def slots() -> Iterator[bytes]:
    header = watermark.Header(bytes(16), clean=False)
    pairs = [watermark._Pair(number) for number in range(2)]
    bodies = (watermark._header_body(header), watermark._LOG_BODY.pack(bytes(32), 1, 2, 3, 4))
    image = bytearray(4 * watermark.SLOT_SIZE)
    for _ in range(2):
        for pair, kind, body in zip(pairs, (1, 2), bodies, strict=True):
            at, slot = pair.next_slot(kind, body)
            image[at : at + len(slot)] = slot
    yield bytes(image)


def wal(data: bytes) -> None:
    for recovered in (0, 1):
        sqlite_wal._has_dropped_frames(FILE.with_content(data), recovered)


def wal_resealed(data: bytes) -> None:
    if len(data) >= 32:
        head = struct.pack(">I", sqlite_wal._MAGIC) + data[4:24]
        wal(head + struct.pack(">2I", *sqlite_wal._checksum(head, 0)) + data[32:])


def wals() -> Iterator[bytes]:
    frame = struct.pack(">6I", 1, 1, 7, 8, 0, 0) + bytes(512)
    yield struct.pack(">8I", sqlite_wal._MAGIC, 3007000, 512, 0, 7, 8, 0, 0) + frame * 3


# -- backups ---------------------------------------------------------------------------------------


def restore(data: bytes) -> None:
    for log in check_backup(FILE.with_content(data)).readers:
        for run in log.read_entries():
            assert split_sealed(join_sealed(run)) == run


def restore_resealed(data: bytes) -> None:
    """Read the backup with valid checksums, entries and digest."""
    result, at, count = backup._PREAMBLE.pack(backup._MAGIC, backup.BACKUP_FORMAT), 6, 0
    while at + 9 <= len(data):
        length, _, kind = backup._FRAME_HEADER.unpack_from(data, at)
        body = data[at + 9 : at + 9 + length]
        if kind == backup._ENTRIES:
            body = reseal(body)
            count += len(split_sealed(body))
        elif kind == backup._TRAILER:
            body = backup._trailer_codec.encode(
                backup.BackupTrailer(count, blake3(result).digest())
            )
        result += backup._frame(kind, body)
        at += 9 + length
    restore(result)


def backups() -> Iterator[bytes]:
    first = seal(EntryKind.BOOTSTRAPPED, 1, 1, 1000, b"", 0)
    second = seal(EntryKind.COMMAND, 2, 1, 1000, b"\x01", first.checksum)
    head = backup._frame(backup._HEADER, next(encodings(backup._header_codec)))
    log = LogHeader(
        identity=LogIdentity(group=bytes(32), peer=bytes(32), key=bytes(32)),
        hard_state=HardState(term=1),
        last_pruned=LogId(),
        last_id=LogId(1, 2, second.checksum),
    )
    result = backup._PREAMBLE.pack(backup._MAGIC, backup.BACKUP_FORMAT) + head
    result += backup._frame(backup._LOG, backup._log_codec.encode(log))
    result += backup._frame(backup._ENTRIES, join_sealed([first, second]))
    end = backup.BackupTrailer(2, blake3(result).digest())
    result += backup._frame(backup._TRAILER, backup._trailer_codec.encode(end))
    check_backup(FILE.with_content(result))
    yield result


def shipped_run(data: bytes) -> None:
    decoder = RunDecoder()
    for content in [*decoder.feed(data), *decoder.finish()]:
        assert isinstance(content, RunHeader) or split_sealed(join_sealed(content)) == content


def shipped_runs() -> Iterator[bytes]:
    encoder, entry = RunEncoder(), seal(EntryKind.COMMAND, 2, 1, 1000, b"\x01", 0)
    yield encoder.start(RunHeader(bytes(32), bytes(32))) + encoder.entries([entry])


# -- snapshots -------------------------------------------------------------------------------------


def snapshot_resealed(data: bytes) -> None:
    snapshots.decode(snapshots.join_records(snapshots.split_records(data)), step=100)


def snapshot_contents(data: bytes) -> None:
    """Read the data as the uncompressed bytes of a valid file, and restore a `Map` from them."""
    header, _ = snapshots.split_records(snapshots.encode())
    end = struct.pack(">Q", len(data)) + blake3(data).digest()
    file = snapshots.join_records([header, (b"B", zstd.compress(data)), (b"E", end)])
    chunks = snapshots.decode(file)
    assert b"".join(struct.pack(">I", len(chunk)) + chunk for chunk in chunks) == data
    SNAPSHOT_MAP.restore(chunks)


SNAPSHOT_MAP: Final = Map(str, list[int])


def snapshot_files() -> Iterator[bytes]:
    file = snapshots.encode(b"\x01", b"\x91\x92\xa1a\x91\x07")
    yield file
    yield zstd.decompress(snapshots.split_records(file)[1][1])


# -- hand-written input ----------------------------------------------------------------------------


def settings(data: bytes) -> None:
    config = Config.load(FILE.with_content(data), environ={})
    if config.storage.url is not None:
        url(config.storage.url.encode())
    ConsensusConfig.from_mapping(config.consensus.settings())


def url(data: bytes) -> None:
    parsed = StorageURL.parse(data.decode(errors="replace"))
    assert StorageURL.parse(parsed.text(password=True)) == parsed


def plan(data: bytes) -> None:
    read = recovery.plan_from_bytes(data)
    assert recovery.plan_from_bytes(recovery.plan_to_bytes(read)) == read


def keys(data: bytes) -> None:
    for load in (GroupKey.from_file, read_key_file, load_verifying_key, load_signing_key):
        try:
            load(FILE.with_content(data))
        except MosaikError:
            continue


hard_state_codec: Final[Codec[HardState]] = Codec(HardState)
SETTINGS: Final = b"""
[network]
name = "app"
listen = "127.0.0.1:4433"
bootstrap = ["10.0.0.1:4433"]
[storage]
url = "lmdb"
[group]
key_file = "group.key"
[consensus]
heartbeat_interval = 0.5
max_voters = 5
"""
PLAN: Final = recovery.RecoveryPlan(
    version=2,
    group="00",
    cluster_id="11",
    peer="33",
    store="44",
    chosen="lmdb",
    new_store="22",
    surviving_stores=[],
    lost_voters=[],
    possibly_promoted_learners=[],
    complete=True,
)


def written_keys() -> Iterator[bytes]:
    yield GroupKey.from_secret(bytes(32)).reveal().encode()
    for key in (forge.ES, forge.ED, forge.ES.verifying_key(), forge.ED.verifying_key()):
        yield key.to_pem().encode()
    yield b'{"kty":"oct","alg":"HS256","k":"ZGRkZGRkZGRkZGRkZGRkZGRkZGRkZGRkZGRkZGRkZGQ"}'


URLS: Final = (
    b"lmdb",
    b"sqlite:///a%20b?x=1",
    b"postgresql://me:p%40ss@[::1]:5432/db?sync=full",
)

TARGETS: Final = {
    "entries": Target(
        runs,
        (read_run, read_run_resealed, in_segment),
        (
            *("mosaik.primitives.entry", "mosaik.primitives.session_header"),
            *("mosaik.storage.framework.format.segments", "mosaik.cli.log.dump"),
        ),
    ),
    "payload": Target(
        payloads,
        (rebuild_payload, dump_payload),
        ("mosaik.primitives.session_header", "mosaik.cli.log.dump"),
    ),
    "runs": Target(
        lambda: [STORED_RUNS[0].encoded, join_runs(STORED_RUNS)],
        (read_records, read_record_resealed, in_place_of_runs),
        ("mosaik.primitives.run", "mosaik.storage.framework.format.expansion"),
    ),
    "records": Target(
        lambda: [
            *encodings(metadata.store_metadata_codec._codec),
            *encodings(metadata.log_metadata_codec._codec),
            *encodings(hard_state_codec),
            *encodings(configuration_codec),
        ],
        (
            record_of(metadata.store_metadata_codec, repair=False),
            record_of(metadata.store_metadata_codec, repair=True),
            record_of(metadata.log_metadata_codec, repair=True),
            round_trip(hard_state_codec),
            round_trip(configuration_codec),
        ),
        ("mosaik.encoding.codec", "mosaik.storage.framework.format.metadata"),
    ),
    "watermark": Target(
        slots, (marks, marks_resealed), ("mosaik.storage.framework.format.watermark",)
    ),
    "engines": Target(
        wals,
        (wal, wal_resealed, rocksdb_wal.find_break),
        ("mosaik.storage.backends.sqlite.wal", "mosaik.storage.backends.rocksdb.wal"),
    ),
    "backup": Target(
        backups,
        (restore, restore_resealed),
        ("mosaik.storage.backup.format", "mosaik.primitives.entry"),
    ),
    "shipped-run": Target(
        shipped_runs, (shipped_run,), ("mosaik.storage.backup.bucket.run_format",)
    ),
    "snapshot": Target(
        snapshot_files,
        (snapshots.decode, snapshot_resealed, snapshot_contents),
        ("mosaik.storage.snapshots.format", "mosaik.encoding.chunks"),
    ),
    "settings": Target(
        lambda: [SETTINGS],
        (settings,),
        ("mosaik.config", "mosaik.protocol.identity.config"),
    ),
    "url": Target(lambda: URLS, (url,), ("mosaik.storage.url",)),
    "plan": Target(
        lambda: [recovery.plan_to_bytes(PLAN)], (plan,), ("mosaik.admin.force_new.plan",)
    ),
    "keys": Target(
        written_keys,
        (keys,),
        (
            "mosaik.protocol.identity.key",
            "mosaik.tickets.keys.algorithms",
            "mosaik.tickets.keys.base",
        ),
    ),
}
