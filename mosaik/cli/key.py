"""``mosaik key``: group keys, and keys that sign and verify tickets, each in a file of its own."""

from __future__ import annotations

import json
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import click

from mosaik._util.secret_file import KeyFile
from mosaik.cli.options import group_access_option
from mosaik.cli.output import field_lines
from mosaik.errors import ConfigError
from mosaik.groups.key import GroupKey
from mosaik.tickets import (
    EdDsaSigningKey,
    Es256SigningKey,
    Es384SigningKey,
    Es512SigningKey,
    Hs256,
    Hs384,
    Hs512,
    SigningKey,
    load_signing_key,
    load_verifying_key,
)

__all__ = ["key"]

_GROUP: Final = "group"
#: By the name that `--kind` takes: what makes a new key that signs tickets.
_KINDS: Final[Mapping[str, Callable[[], SigningKey]]] = {
    "eddsa": EdDsaSigningKey.random,
    "es256": Es256SigningKey.random,
    "es384": Es384SigningKey.random,
    "es512": Es512SigningKey.random,
    "hs256": Hs256.random,
    "hs384": Hs384.random,
    "hs512": Hs512.random,
}
_file = click.Path(dir_okay=False, path_type=Path)


@click.group()
def key() -> None:
    """Keys of groups and of tickets."""


@key.command()
@click.argument("path", type=_file)
@click.option(
    "--kind",
    type=click.Choice([_GROUP, *_KINDS]),
    default=_GROUP,
    show_default=True,
    help="A group key, or a key that signs tickets.",
)
@click.option(
    "--public", type=_file, help="Also write the key that verifies what the new one signs."
)
def generate(path: Path, kind: str, public: Path | None) -> None:
    """Write a new key to PATH, readable by you alone.

    Copy a group key to every member. A key that signs tickets stays with whoever issues them; members get the
    public one. An hs key has none: whoever can verify with it can issue tickets.
    """
    if (kind == _GROUP or kind.startswith("hs")) and public is not None:
        raise click.UsageError(f"a {kind} key has no public half; leave --public out")
    if kind == _GROUP:
        GroupKey.generate().write_file(path)
        click.echo(f"{path}: a new group key; every member needs this file, and nobody else")
        return
    made = _KINDS[kind]()
    made.write_file(path)
    click.echo(f"{path}: a new key that signs tickets ({made.algorithm}); keep it with the issuer")
    if public is not None:
        made.verifying_key().write_file(public)
        click.echo(
            f"{public}: what verifies them; every member needs this file, and anybody may see it"
        )


@key.command()
@click.argument("path", type=_file)
@click.option("--json", "as_json", is_flag=True, help="Print JSON.")
@group_access_option
def show(path: Path, as_json: bool, allow_group_access: bool) -> None:
    """Say what key is in the file at PATH, and its fingerprint; never a secret."""
    fields = _shown(path, allow_group_access)
    if as_json:
        click.echo(json.dumps(fields, indent=2))
        return
    click.echo(str(path))
    click.echo("\n".join(field_lines(fields.items())))


def _shown(path: Path, allow_group_access: bool) -> dict[str, str]:
    content = KeyFile(path, "key", limit=64 * 1024).content.strip()
    if not content.startswith((b"{", b"-----BEGIN")):
        group_key = GroupKey.from_file(path, allow_group_access=allow_group_access)
        return {"kind": "group key", "fingerprint": group_key.fingerprint.hex()}
    try:
        signing = load_signing_key(path, allow_group_access=allow_group_access)
    except ConfigError:
        # If it is no verifying key either, this says what is wrong with it.
        verifying = load_verifying_key(path, allow_group_access=allow_group_access)
        kind = "verifies tickets"
    else:
        verifying = signing.verifying_key()
        both = isinstance(verifying, SigningKey)
        kind = "signs and verifies tickets" if both else "signs tickets"
    fields = {"kind": kind, "algorithm": verifying.algorithm}
    if verifying.kid is not None:
        fields["kid"] = verifying.kid
    return {**fields, "fingerprint": verifying.fingerprint.hex()}
