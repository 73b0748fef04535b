"""``mosaik ticket``: issue tickets, which are JSON Web Tokens."""

import json
from pathlib import Path
from typing import Any

import click

from mosaik.cli.options import group_access_option, parse_duration
from mosaik.primitives.ids import PeerId
from mosaik.tickets import JwtTicketBuilder, load_signing_key

_file = click.Path(exists=True, dir_okay=False, path_type=Path)


def _parse_peer(_: click.Context, __: click.Parameter, value: str) -> PeerId:
    try:
        return PeerId.from_bytes(bytes.fromhex(value))
    except ValueError as error:
        raise click.BadParameter(
            f"invalid peer id {value!r}: expected 64 hex digits; a node logs its id when it starts"
        ) from error


@click.group()
def ticket() -> None:
    """Issue tickets.

    A ticket is a signed JSON Web Token. A node presents it to join a group that requires one.
    """


@ticket.command()
@click.option("--key", "key_file", type=_file, required=True, help="Signing key file.")
@click.option(
    "--peer", callback=_parse_peer, required=True, help="Peer id of the node (64 hex digits)."
)
@click.option("--issuer", help="Issuer name (iss claim).")
@click.option("--audience", help="Audience name (aud claim).")
@click.option(
    "--expires-in", callback=parse_duration, help="Lifetime, such as 90s, 15m, 6h or 30d."
)
@click.option(
    "--claim", "claims", multiple=True, help="Extra claim as NAME=VALUE (JSON or text); repeatable."
)
@group_access_option
def issue(
    key_file: Path,
    peer: PeerId,
    issuer: str | None,
    audience: str | None,
    expires_in: float | None,
    claims: tuple[str, ...],
    allow_group_access: bool,
) -> None:
    """Print a new ticket for one node.

    Without --expires-in the ticket never expires. Groups reject such tickets by default.
    """
    builder = JwtTicketBuilder(load_signing_key(key_file, allow_group_access=allow_group_access))
    if issuer is not None:
        builder = builder.issuer(issuer)
    if audience is not None:
        builder = builder.audience(audience)
    if expires_in is not None:
        builder = builder.expires_in(expires_in)
    for claim in claims:
        name, equals, value = claim.partition("=")
        if not equals:
            raise click.UsageError(f"--claim takes NAME=VALUE, not {claim!r}")
        builder = builder.claim(name, _json_or_text(value))
    click.echo(builder.build(peer).data.decode())


def _json_or_text(value: str) -> Any:
    try:
        return json.loads(value)
    except ValueError:
        return value
