"""``mosaik kv import``: copy the keys and leases of an etcd cluster into a `KeyValue` group."""

import os
from typing import Any, BinaryIO, Final

import click

from mosaik._util.text_files import decode_text
from mosaik.cli.cluster.clients import with_client
from mosaik.cli.options import json_option
from mosaik.cli.output import format_count, format_size, print_result, progress_bar
from mosaik.client import Client

_MAX_PEM_BYTES: Final = 1 << 20


def _read_pem(_context: click.Context, _option: object, file: BinaryIO | None) -> bytes | None:
    if file is None:
        return None
    content = file.read(_MAX_PEM_BYTES + 1)
    if len(content) > _MAX_PEM_BYTES or "-----BEGIN " not in (
        text := decode_text(content, file.name)
    ):
        raise click.BadParameter("expected a PEM file of at most 1 MiB")
    return text.encode()


def _read_user(context: click.Context, _option: object, text: str | None) -> tuple[str, str]:
    name, colon, password = (text or "").partition(":")
    if name and not colon and not context.resilient_parsing:
        password = os.environ.get("ETCDCTL_PASSWORD") or click.prompt(
            f"Password of {name} in etcd", hide_input=True, err=True
        )
    return name, password


_PEM: Final[dict[str, Any]] = {"type": click.File("rb"), "metavar": "FILE", "callback": _read_pem}


@click.command("import")
@with_client
@click.option("--from-etcd", metavar="URL", required=True, help="A client URL of the source.")
@click.option("--etcd-cacert", **_PEM, help="The authority of the source's certificate.")
@click.option("--etcd-cert", **_PEM, help="A client certificate for the source.")
@click.option("--etcd-key", **_PEM, help="The key of that certificate.")
@click.option(
    "--etcd-user",
    metavar="NAME[:PASSWORD]",
    callback=_read_user,
    help="A user of the source. By default, the password is ETCDCTL_PASSWORD, or is asked for.",
)
@json_option
async def import_(
    client: Client[Any, Any, Any],
    from_etcd: str,
    etcd_cacert: bytes | None,
    etcd_cert: bytes | None,
    etcd_key: bytes | None,
    etcd_user: tuple[str, str],
    as_json: bool,
) -> None:
    """Copy all keys and leases of an etcd into an empty group, and verify them.

    Stop the writers of etcd first: the import fails if the source changes. Keys keep their revisions,
    and leases their ids and remaining time. The group serves no client until the import has finished,
    also after a restart. It needs the group key, or an operator's credential that is not limited to
    prefixes.

    For TLS, pass an https:// URL, and --etcd-cacert for a private authority. An --etcd-user must be
    allowed to read all keys.

    If the command is killed, the group has no leader for --timeout, or the source changes, run it
    again. A repeat replaces only an unfinished import. An expiring lease changes the source too, so if
    leases keep expiring, as those of Kubernetes' events do, delete their keys first.
    """
    from mosaik.etcd.importer import import_etcd
    from mosaik.etcd.source import Login, Source

    if (etcd_cert is None) != (etcd_key is None):
        raise click.UsageError("pass both --etcd-cert and --etcd-key")
    async with Source(from_etcd, Login(etcd_cacert, etcd_cert, etcd_key, *etcd_user)) as source:
        report = await import_etcd(source, client, progress_bar)
    text = (
        f"imported {format_count(report.keys, 'key')} and {format_count(report.leases, 'lease')} "
        f"({format_size(report.size)}) of revision {report.source_revision}; "
        f"the next write takes revision {report.revision + 1}"
    )
    print_result(report._asdict(), text, as_json=as_json)
