"""A client's credential: the right to call a group, without the group key.

Theory of operation
-------------------
A credential has three parts. Its *claims* state the name, the rights and the issuing key. Its *secret* is
HKDF-Expand (RFC 5869) of the group key and the encoded claims. Its *member key* is the public half of an
Ed25519 key that is derived from the group key too.

The client sends the claims, and an HMAC with the secret over the link's channel binding. A member derives
the same secret from the claims, so it stores no credentials, and changed claims give another secret. The
member answers with a signature instead of an HMAC, because every holder of a credential could compute that.

The member key is never sent or shown. So it is also the secret that all clients of one group key share; see
`mosaik.protocol.identity.key.shared_secret`.
"""

import base64
import hmac
import re
from collections.abc import Callable
from datetime import UTC, datetime
from pathlib import Path
from typing import Annotated, Any, Final, Self

import msgspec
from msgspec import Meta

from mosaik._util.secret_file import (
    CREDENTIAL_MARK,
    CREDENTIAL_PREFIX,
    read_secret_file,
    write_new_file,
)
from mosaik._util.validation import NAME_CHARACTERS
from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import CodecError, ConfigError
from mosaik.primitives.access import Caller, Role
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import verify
from mosaik.primitives.session_header import MAX_NAME

#: Limit: The name, role, prefixes and allowed names of a credential
#: Value: {MAX_CLAIMS:size}
#: Beyond it: `ConfigError` when it is issued
#: Remedy: Use fewer or shorter ones.
MAX_CLAIMS: Final = 2048

CallerName = Annotated[str, Meta(pattern=rf"\A[{NAME_CHARACTERS}]{{1,{MAX_NAME}}}\Z")]


class Claims(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What a credential states about its holder; `Credential` describes the fields.

    ``expires`` is a Unix time in seconds. ``issuer`` and ``lineage`` identify the group key that
    issued it.
    """

    name: CallerName
    role: Role
    prefixes: tuple[bytes, ...]
    expires: Annotated[float, Meta(ge=0, le=10**11)] | None
    issuer: Digest
    lineage: Digest
    allow: tuple[str, ...] = ()
    allow_watch: bool = False

    @property
    def caller(self) -> Caller:
        return Caller(self.name, self.role, self.prefixes, frozenset(self.allow), self.allow_watch)


claims_codec: Final[Codec[Claims]] = PlainCodec(Claims, limit=MAX_CLAIMS)
_parts_codec: Final[Codec[tuple[bytes, Digest, PeerId]]] = PlainCodec(tuple[bytes, Digest, PeerId])


def encode_claims(claims: Claims) -> bytes:
    """Encode what a credential states about its holder, or raise `CodecError`.

    If ``allow`` is empty, the fields ``allow`` and ``allow_watch`` are left out.
    """
    fields: Any = msgspec.structs.astuple(claims)
    return claims_codec.encode(fields if claims.allow else fields[:-2])


def check_caller_name(name: object) -> str:
    """Return ``name`` if it is a valid name for a credential, and otherwise raise `ConfigError`."""
    try:
        return str(msgspec.convert(name, CallerName))
    except msgspec.ValidationError:
        raise ConfigError(
            f"a credential's name must have 1 to {MAX_NAME} of the characters {NAME_CHARACTERS}"
        ) from None


class Credential:
    """The named right to call a group as a `Client` or an `Operator`. `GroupKey.issue` creates it.

    It cannot join the group, and does not reveal the group key. It is a secret too: ``repr`` never
    shows it, but `reveal` and a pickle do.

    Attributes:
        name: The name that commands see as `ApplyContext.caller`, and by which it is revoked.
        role: "read", "write", "operator" or "repair".
        prefixes: The prefixes of the `KeyValue` keys that it may use. Without any, it may use all.
        allow: The names of the commands and queries that it may call. Without any, it may call all.
        allow_watch: True if it may watch events.
        expires: When members stop accepting it, or None.
        issuer: The fingerprint of the group key that issued it.
        lineage: That key's `GroupKey.lineage`.
    """

    def __init__(self, claims: bytes, secret: bytes, member_key: PeerId) -> None:
        stated = claims_codec.decode(claims)
        self.claims: Final = claims
        self._secret, self._member_key = secret, member_key
        self.name: Final = stated.name
        self.role: Final[Role] = stated.role
        self.prefixes: Final = tuple(each.decode(errors="replace") for each in stated.prefixes)
        self.allow: Final = stated.allow
        self.allow_watch: Final = stated.allow_watch or not stated.allow
        self.expires: Final = (
            datetime.fromtimestamp(stated.expires, UTC) if stated.expires else None
        )
        self.issuer: Final = stated.issuer
        self.lineage: Final = stated.lineage

    @classmethod
    def from_secret(cls, secret: str | bytes) -> Self:
        """Return the credential for the output of `reveal`, such as from an environment variable.

        Raises:
            ConfigError: The text is not a complete credential, or has a later format.
        """
        text = (secret.decode(errors="replace") if isinstance(secret, bytes) else secret).strip()
        mark = re.match(rf"{CREDENTIAL_PREFIX}([0-9]{{1,5}})\.", text)
        if mark and mark[0] != CREDENTIAL_MARK:
            raise ConfigError(
                f"the credential has format {mark[1]}, which this release cannot read; upgrade mosaik, "
                "or issue the credential with this release"
            )
        try:
            encoded = base64.b64decode(text.removeprefix(CREDENTIAL_MARK), b"-_", validate=True)
            return cls(*_parts_codec.decode(encoded))
        except ValueError, CodecError:
            pass  # The cause may quote a part of the secret.
        raise ConfigError(
            f"the credential is incomplete, or does not start with {CREDENTIAL_MARK!r}; copy it "
            "again, or create one with `mosaik key issue`"
        )

    @classmethod
    def from_file(cls, path: str | Path, *, allow_group_access: bool | None = None) -> Self:
        """Read the file that `write_file` or ``mosaik key issue`` created; see `GroupKey.from_file`.

        Raises:
            ConfigError: The file cannot be read, is accessible to other users, or holds no credential.
        """
        text = read_secret_file(
            path, "credential", limit=2 * MAX_CLAIMS, allow_group_access=allow_group_access
        )
        try:
            return cls.from_secret(text)
        except ConfigError as error:
            raise ConfigError(f"{path}: {error}") from None

    def write_file(self, path: str | Path) -> None:
        """Write the credential to a new file that only its owner can read.

        Raises:
            ConfigError: The file exists or cannot be created.
        """
        write_new_file(path, "credential", f"{self.reveal()}\n".encode())

    def reveal(self) -> str:
        """Return the credential as one line of text, including its secret."""
        parts = _parts_codec.encode(
            (self.claims, Digest.from_bytes(self._secret), self._member_key)
        )
        return CREDENTIAL_MARK + base64.urlsafe_b64encode(parts).decode()

    def proof(self, transcript: bytes) -> bytes:
        """Return the HMAC with which a client proves to a member that it holds this credential.

        ``transcript`` identifies the connection, so the proof is useless on any other.
        """
        return hmac.digest(self._secret, transcript, "sha256")

    def is_from_member(self, transcript: bytes, signature: bytes) -> bool:
        """Return True if ``signature`` proves that the other end of a connection holds the group key.

        ``transcript`` is the signed data, which identifies the connection.
        """
        return verify(self._member_key, transcript, signature)

    def __repr__(self) -> str:
        return f"Credential(name={self.name!r}, role={self.role!r}, issuer={self.issuer.short})"

    def __reduce__(self) -> tuple[Callable[[str], Self], tuple[str]]:
        return type(self).from_secret, (self.reveal(),)
