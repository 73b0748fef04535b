"""``mosaik stream``: list the streams of a network, and print the items of one."""

import click

from mosaik._util.logging import printable
from mosaik.cli.cluster.connection import Exit, with_node
from mosaik.cli.cluster.values import format_value
from mosaik.cli.echo import echo
from mosaik.cli.options import json_option
from mosaik.cli.output import format_table, print_result, print_warning
from mosaik.cli.selection import selection
from mosaik.groups import GroupKey
from mosaik.network import Network
from mosaik.primitives.peer import PeerEntry
from mosaik.streams import Gap
from mosaik.streams.key import StreamKey


@click.group()
def stream() -> None:
    """List streams and print their items.

    The commands join the network as a temporary node. Without a key, they see only public streams.
    """


@stream.command("list")
@with_node
@json_option
async def list_(node: Network, key: GroupKey | None, as_json: bool) -> None:
    """List the public streams and those of the key, with one line per producer."""
    found = {"public": _producers(node, None), "private": _producers(node, key) if key else {}}
    listed = sorted(
        (name, access, entry.peer.hex(), entry.name, entry.addresses)
        for access, by_name in found.items()
        for name, entries in by_name.items()
        for entry in entries
    )
    fields = ("stream", "access", "producer", "name", "addresses")
    rows = [
        (
            printable(name),
            access,
            peer[:10],
            printable(label or "-"),
            printable(" ".join(addresses)),
        )
        for name, access, peer, label, addresses in listed
    ]
    table = format_table([[field.upper() for field in fields], *rows])
    text = table if rows else "no streams; a private stream is listed only with its --key-file"
    print_result([dict(zip(fields, it, strict=True)) for it in listed], text, as_json=as_json)


@stream.command()
@with_node
@click.argument("name")
@click.option("--count", "-n", type=click.IntRange(1), help="Stop after this many items.")
async def tail(node: Network, key: GroupKey | None, name: str, count: int | None) -> int:
    """Print each new item of the stream NAME as a line of JSON, until interrupted.

    Gaps are reported on standard error. The exit status is 5 if no node produces the stream.
    """
    if key is not None and name not in _producers(node, key) and name in _producers(node, None):
        print_warning(f"the key opens no stream {name!r}; any node can feed this public one")
        key = None
    if name not in _producers(node, key):
        print_warning(
            f"no node produces {name!r} with this key; see `mosaik stream list{selection()}`"
        )
        return Exit.NOT_FOUND
    builder = node.streams().consumer(object, name=name, key=key, public=key is None)
    consumer = builder.on_gap(_print_gap).build()
    printed = 0
    while printed != count:
        echo(format_value(await consumer.recv()))
        printed += 1
    return Exit.OK


def _producers(node: Network, key: GroupKey | None) -> dict[str, list[PeerEntry]]:
    """Return the producers of each stream that has this key, or else of each public stream."""
    discovery = node.discovery()
    reader = StreamKey(key, discovery.me().network)
    found: dict[str, list[PeerEntry]] = {}
    for signed in discovery.catalog().signed_peers():
        for name in reader.names_in(signed.entry):
            found.setdefault(name, []).append(signed.entry)
    return found


def _print_gap(gap: Gap) -> None:
    least = "" if gap.is_exact else "at least "
    print_warning(f"missed {least}{gap.count:,} items of {gap.producer.short}")
