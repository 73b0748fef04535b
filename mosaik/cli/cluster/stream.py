"""``mosaik stream``: list the streams of a network, and print the items of one."""

from __future__ import annotations

import json

import click
import msgspec

from mosaik.cli.cluster.connection import Exit, with_node
from mosaik.cli.options import json_option
from mosaik.cli.output import format_table, print_result, print_warning, printable
from mosaik.groups import GroupKey
from mosaik.streams import Gap, Streams


@click.group()
def stream() -> None:
    """List streams and print their items.

    The commands join the network as a temporary node. Without a key, they see only public streams.
    """


@stream.command("list")
@with_node
@json_option
async def list_(streams: Streams, key: GroupKey | None, as_json: bool) -> None:
    """List the public streams and those of the key, with one line per producer."""
    found = {"public": streams.discover(), "private": streams.discover(key) if key else {}}
    listed = sorted(
        (name, access, entry.peer.hex(), entry.name, entry.addresses)
        for access, by_name in found.items()
        for name, entries in by_name.items()
        for entry in entries
    )
    fields = ("stream", "access", "producer", "name", "addresses")
    rows = [
        (printable(it[0]), it[1], it[2][:10], it[3], printable(" ".join(it[4]))) for it in listed
    ]
    table = format_table([[field.upper() for field in fields], *rows])
    text = table if rows else "no streams; a private stream is listed only with its --key-file"
    print_result([dict(zip(fields, it, strict=True)) for it in listed], text, as_json=as_json)


@stream.command()
@with_node
@click.argument("name")
@click.option("--count", "-n", type=click.IntRange(1), help="Stop after this many items.")
async def tail(streams: Streams, key: GroupKey | None, name: str, count: int | None) -> int:
    """Print each new item of the stream NAME as a line of JSON, until interrupted.

    Gaps are reported on standard error. The exit status is 5 if no node produces the stream.
    """
    if key is not None and name not in streams.discover(key) and name in streams.discover():
        print_warning(f"the key opens no stream {name!r}; any node can feed this public one")
        key = None
    if name not in streams.discover(key):
        print_warning(f"no node produces {name!r} with this key; see `mosaik stream list`")
        return Exit.NOT_FOUND
    builder = streams.consumer(object, name=name, key=key, public=key is None)
    consumer, printed = builder.on_gap(_print_gap).build(), 0
    while printed != count:
        click.echo(_to_json(await consumer.recv()))
        printed += 1
    return Exit.OK


def _print_gap(gap: Gap) -> None:
    least = "" if gap.is_exact else "at least "
    print_warning(f"missed {least}{gap.count:,} items of {gap.producer.short}")


def _to_json(item: object) -> str:
    try:
        return json.dumps(msgspec.to_builtins(item))
    except TypeError:  # JSON has no such value, or no such key.
        return json.dumps(repr(item))
