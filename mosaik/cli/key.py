"""``mosaik key``: manage group keys, credentials and ticket keys."""

from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Final

import click

from mosaik._util.secret_file import KeyFile
from mosaik.cli.cluster.credentials import describe_credential, issue, revoke
from mosaik.cli.cluster.rotate import rotate
from mosaik.cli.echo import echo
from mosaik.cli.options import group_access_option, json_option
from mosaik.cli.output import format_fields, print_result
from mosaik.errors import ConfigError
from mosaik.primitives.encryption import FILE_PREFIX, EncryptionKey
from mosaik.primitives.peer import SecretKey
from mosaik.protocol.identity.credential import Credential
from mosaik.protocol.identity.key import GroupKey, read_key_or_credential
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
from mosaik.transport.identity import write_key_file

_GROUP: Final = "group"
_ENCRYPTION: Final = "encryption"
_IDENTITY: Final = "identity"
#: Generators of ticket signing keys, by the value of ``--kind``.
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


@click.group(commands=[issue, revoke, rotate])
def key() -> None:
    """Manage group keys, credentials and ticket keys."""


@key.command()
@click.argument("path", type=_file)
@click.option(
    "--kind",
    type=click.Choice([_GROUP, _ENCRYPTION, _IDENTITY, *_KINDS]),
    default=_GROUP,
    show_default=True,
    help="A group key, an encryption key, a client's identity, or a ticket signing algorithm.",
)
@click.option("--public", type=_file, help="Also write the public key to this file.")
def generate(path: Path, kind: str, public: Path | None) -> None:
    """Write a new key to PATH, readable only by you.

    Copy a group key to every member. Keep a ticket signing key with the issuer, and give the
    members its public key. The hs* kinds are shared secrets without a public key: any node that can
    verify tickets can also issue them.

    A client or an operator needs an identity if the group requires tickets. Its peer id is printed.
    """
    if kind == _IDENTITY:
        if public is not None:
            raise click.UsageError("an identity has no public key file; omit --public")
        secret = SecretKey.generate()
        write_key_file(path, secret)
        echo(f"{path}: wrote an identity; issue its tickets with --peer {secret.peer.hex()}")
        return
    is_shared = kind.startswith("hs")
    if (kind in {_GROUP, _ENCRYPTION} or is_shared) and public is not None:
        raise click.UsageError(f"a {kind} key has no public key; omit --public")
    if kind == _GROUP:
        GroupKey.generate().write_file(path)
        echo(f"{path}: wrote a group key; copy it to every member and keep it secret")
        return
    if kind == _ENCRYPTION:
        EncryptionKey.generate().write_file(path)
        echo(f"{path}: wrote an encryption key; keep a copy, and keep it off the data's disk")
        return
    signing_key = _KINDS[kind]()
    signing_key.write_file(path)
    advice = (
        "copy it to every member and keep it secret" if is_shared else "keep it with the issuer"
    )
    echo(f"{path}: wrote a ticket signing key ({signing_key.algorithm}); {advice}")
    if public is not None:
        signing_key.verifying_key().write_file(public)
        echo(f"{public}: wrote the public key; copy it to every member")


@key.command()
@click.argument("path", type=_file)
@json_option
@group_access_option
def show(path: Path, as_json: bool, allow_group_access: bool) -> None:
    """Show the kind and fingerprint of the key in PATH, or what a credential allows.

    The secret is never printed.
    """
    fields = _describe_key(path, allow_group_access)
    print_result(fields, [str(path), *format_fields(fields.items())], as_json=as_json)


def _describe_key(path: Path, allow_group_access: bool) -> dict[str, str]:
    content = KeyFile(path, "key", limit=64 * 1024).content.strip()
    if content.startswith(FILE_PREFIX):
        encryption_key = EncryptionKey.from_file(path, allow_group_access=allow_group_access)
        return {"kind": "encryption key", "id": encryption_key.id}
    if not content.startswith((b"{", b"-----BEGIN")):
        group_key = read_key_or_credential(path, allow_group_access)
        if isinstance(group_key, Credential):
            return describe_credential(group_key)
        names = zip(("fingerprint", "previous"), group_key.keys, strict=False)
        return {"kind": "group key", **{name: each.fingerprint.hex() for name, each in names}}
    try:
        signing = load_signing_key(path, allow_group_access=allow_group_access)
    except ConfigError:
        # If it is not a verifying key either, this call raises the error to report.
        verifying = load_verifying_key(path, allow_group_access=allow_group_access)
        kind = "verifies tickets"
    else:
        verifying = signing.verifying_key()
        is_symmetric = isinstance(verifying, SigningKey)
        kind = "signs and verifies tickets" if is_symmetric else "signs tickets"
    fields = {"kind": kind, "algorithm": verifying.algorithm}
    if verifying.kid is not None:
        fields["kid"] = verifying.kid
    return {**fields, "fingerprint": verifying.fingerprint.hex()}
