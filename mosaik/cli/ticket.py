"""``mosaik ticket``: tickets as JSON Web Tokens, for operators and scripts."""

from __future__ import annotations

import json
import re
import sys
import time
from datetime import UTC, datetime
from os.path import isfile
from pathlib import Path
from typing import Any, Final

import click

from mosaik.cli.options import group_access_option
from mosaik.cli.output import field_lines, printable
from mosaik.errors import ConfigError, InvalidTicket
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import PeerEntry, PeerVersion
from mosaik.tickets import Jwt, JwtTicketBuilder, load_signing_key, load_verifying_key
from mosaik.tickets.keys.encoding import decode_base64url
from mosaik.tickets.token import MAX_TOKEN, JwtClaims, JwtHeader

__all__ = ["ticket"]

_UNITS: Final = {"s": 1, "m": 60, "h": 3600, "d": 86400}
_file = click.Path(exists=True, dir_okay=False, path_type=Path)


def _duration(_: click.Context, __: click.Parameter, value: str | None) -> float | None:
    if value is None:
        return None
    found = re.fullmatch(r"(\d+(?:\.\d+)?)([smhd])", value)
    if found is None:
        raise click.BadParameter(f"{value!r} is no duration; write 90s, 15m, 6h or 30d")
    return float(found[1]) * _UNITS[found[2]]


def _peer(_: click.Context, __: click.Parameter, value: str) -> PeerId:
    try:
        return PeerId.from_bytes(bytes.fromhex(value))
    except ValueError as error:
        raise click.BadParameter(
            f"{value!r} is no peer id: it has 64 hex digits; `mosaik node inspect` shows a node's"
        ) from error


@click.group()
def ticket() -> None:
    """Tickets: what a node shows to be let into groups that ask for one."""


@ticket.command()
@click.option("--key", "key_file", type=_file, required=True, help="A key that signs.")
@click.option("--peer", callback=_peer, required=True, help="The id of the node that it is for.")
@click.option("--issuer", help="Who issues it (iss).")
@click.option("--audience", help="Whom it is shown to (aud).")
@click.option("--expires-in", callback=_duration, help="For how long: 90s, 15m, 6h, 30d.")
@click.option("--claim", "claims", multiple=True, help="NAME=VALUE; the value is JSON, or text.")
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
    """Print a new ticket for one node. Without --expires-in it never expires, which few groups accept."""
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


@ticket.command()
@click.argument("token")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
def inspect(token: str, as_json: bool) -> None:
    """Show what TOKEN says (- reads it from standard input). Nothing is verified: anybody can write this."""
    header, claims = _parted(token)
    said = {"alg": header.algorithm, "kid": header.kid, "typ": header.type}
    said |= {name: getattr(claims, name) for name in ("iss", "sub", "aud", "jti")}
    fields: dict[str, Any] = {name: value for name, value in said.items() if value is not None}
    times = {
        name: at for name in ("iat", "nbf", "exp") if (at := getattr(claims, name)) is not None
    }
    if as_json:
        click.echo(json.dumps({**fields, **times, **claims.private}, indent=2))
        return
    shown = [(name, printable(str(value))) for name, value in fields.items()]
    shown += [(name, _moment(at)) for name, at in times.items()]
    shown += [(printable(name), printable(json.dumps(v))) for name, v in claims.private.items()]
    click.echo("what it says, not verified:")
    click.echo("\n".join(field_lines(shown)))


@ticket.command()
@click.argument("token")
@click.option("--key", "key_files", type=_file, multiple=True, required=True, help="Verifies.")
@click.option("--peer", callback=_peer, required=True, help="The id of the node that shows it.")
@click.option("--issuer", "issuers", multiple=True, help="Accept this one.")
@click.option("--audience", "audiences", multiple=True, help="Accept this one.")
@click.option("--allow-non-expiring", is_flag=True, help="Accept one that never expires.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@group_access_option
def verify(
    token: str,
    key_files: tuple[Path, ...],
    peer: PeerId,
    issuers: tuple[str, ...],
    audiences: tuple[str, ...],
    allow_non_expiring: bool,
    as_json: bool,
    allow_group_access: bool,
) -> None:
    """Judge TOKEN (- reads it from standard input) as a node would. Ends with status 1 if it is refused."""
    first, *others = (
        load_verifying_key(path, allow_group_access=allow_group_access) for path in key_files
    )
    validator = Jwt.with_key(first)
    for other in others:
        validator = validator.add_key(other)
    for issuer in issuers:
        validator = validator.allow_issuer(issuer)
    for audience in audiences:
        validator = validator.allow_audience(audience)
    if allow_non_expiring:
        validator = validator.allow_non_expiring()
    entry = PeerEntry(network=Digest.zero(), version=PeerVersion(0, 0), peer=peer)
    try:
        until = validator.validate(_read(token), entry, time.time())
    except InvalidTicket as error:
        report: dict[str, Any] = {"valid": False, "reason": error.reason}
        line = f"refused: {printable(error.reason)}"
    else:
        never = until.is_never
        report = {"valid": True, "expires": None if never else until.seconds}
        line = "valid, and never expires" if never else f"valid until {_moment(until.seconds)}"
    click.echo(json.dumps(report, indent=2) if as_json else line)
    if not report["valid"]:
        raise click.exceptions.Exit(1)


def _read(token: str) -> bytes:
    if isfile(token):
        raise ConfigError(
            f"{token} is a file; give what is in it, or - and the file as standard input"
        )
    text = sys.stdin.read(MAX_TOKEN + 2) if token == "-" else token  # noqa: S105 - no password
    return text.strip().encode()


def _parted(token: str) -> tuple[JwtHeader, JwtClaims]:
    try:
        header, text = JwtHeader.parse(_read(token))
        return header, JwtClaims.parse(decode_base64url(text.split(".")[1]))
    except InvalidTicket as error:
        raise ConfigError(f"this cannot be read as a ticket: {error.reason}") from error


def _json_or_text(value: str) -> Any:
    try:
        return json.loads(value)
    except ValueError:
        return value


def _moment(seconds: float) -> str:
    return datetime.fromtimestamp(seconds, UTC).isoformat(sep=" ", timespec="seconds")
