"""The named workloads on which mosaik is compared with etcd, modelled on etcd's own benchmark."""

from typing import Final, Literal, NamedTuple

from bench.groups.system import Workload

__all__ = ["DEFAULT_ROWS", "ROWS", "Row"]


class Row(NamedTuple):
    """A workload, and whether mosaik serves it through etcd's protocol or keeps its log in PostgreSQL."""

    title: str
    workload: Workload
    variant: Literal["front", "postgres"] | None = None


_SMALL: Final = 256
_NATIVE: Final = {
    "seq-put": Row("Puts, one at a time", Workload("write", 1, _SMALL)),
    "seq-get": Row("Reads, one at a time", Workload("read", 1, _SMALL)),
    "conns-put": Row("Puts, 64 connections", Workload("write", 64, _SMALL, connections=64)),
    "conns-get": Row("Reads, 64 connections", Workload("read", 64, _SMALL, connections=64)),
    "conns-mix": Row("90% reads, 64 connections", Workload("mix", 64, _SMALL, connections=64)),
    "conns-cas": Row(
        "Compare-and-swap, 64 connections", Workload("swap", 64, _SMALL, connections=64)
    ),
    "pipe-put": Row("Puts, 256 in flight", Workload("write", 256, _SMALL)),
    "pipe-get": Row("Reads, 256 in flight", Workload("read", 256, _SMALL)),
    "range": Row(
        "Ranges of 1,000 keys, 4 connections", Workload("range", 4, _SMALL, connections=4)
    ),
    "watch": Row("Events of 1,000 watches", Workload("watch", 1, _SMALL, connections=50)),
    "put-4k": Row("Puts of 4 KiB, 256 in flight", Workload("write", 256, 4 << 10)),
    "put-256k": Row(
        "Puts of 256 KiB, 8 connections", Workload("write", 8, 256 << 10, connections=8, keys=160)
    ),
}
ROWS: Final = {
    **_NATIVE,
    **{
        f"front-{name}": Row(f"etcd's protocol: {row.title}", row.workload, "front")
        for name, row in _NATIVE.items()
    },
    "postgres-seq-put": Row(
        "Log in PostgreSQL: Puts, one at a time", _NATIVE["seq-put"].workload, "postgres"
    ),
}
DEFAULT_ROWS: Final = (
    *(name for name in _NATIVE if name != "pipe-get"),
    *("front-conns-mix", "front-conns-cas", "front-pipe-put", "front-watch", "postgres-seq-put"),
)
