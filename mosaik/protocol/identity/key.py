"""The group key: the secret that members share, and the proof that a peer knows it."""

import hashlib
import hmac
import os
import re
import time
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Final, Protocol, Self

from cryptography.hazmat.primitives.hashes import SHA256
from cryptography.hazmat.primitives.kdf.hkdf import HKDFExpand

from mosaik._util.secret_file import CREDENTIAL_PREFIX, read_secret_file, write_new_file
from mosaik._util.validation import Seconds, seconds
from mosaik.encoding.digest import DIGEST_SIZE
from mosaik.errors import CodecError, ConfigError
from mosaik.primitives.access import ROLES, Role, require_whole_words
from mosaik.primitives.ids import Digest, PeerId
from mosaik.primitives.peer import SecretKey
from mosaik.protocol.identity.credential import (
    Claims,
    Credential,
    check_caller_name,
    encode_claims,
)

_FINGERPRINT: Final = b"mosaik group key fingerprint 1"
_PROOF: Final = b"mosaik group key proof 1"
_DERIVED: Final = b"mosaik group key derived 1"
_CREDENTIAL: Final = b"mosaik credential secret 1"
_MEMBER: Final = b"mosaik credential member key 1"
_CORRECTION: Final = b"mosaik correction proof 1"
_PUBLIC: Final = ".public"
_SALT: Final = b"mosaik group key passphrase 1\0"
#: The scrypt cost: 32 MiB and about 0.1 s per guess (RFC 7914 §2).
_SCRYPT_N: Final = 2**15
_SCRYPT_MEMORY: Final = 64 * 1024 * 1024
_MAX_FILE: Final = 4096
#: One key as text: its secret, and then its lineage and generation unless it is a group's first key.
_KEY: Final = rb"[0-9a-fA-F]{64}(?:\.[0-9a-fA-F]{64}\.[0-9]{1,9})?(?:\.public)?"
#: A key, and during a rotation the previous one.
_KEYS: Final = re.compile(rb"%b(?:\s+%b)?" % (_KEY, _KEY))
_QUOTES: Final = b"\"' \t\r\n"
#: The same, but each part may have lost or gained a digit, and the line break may be escaped.
_NEAR_KEY: Final = rb"[0-9a-fA-F]{63,65}(?:\.[0-9a-fA-F]{63,65}\.[0-9]*)?(?:\.public)?"
_NEAR_KEYS: Final = re.compile(rb"%b(?:(?:\s+|\\n)%b)?(?:\\[rn])*" % (_NEAR_KEY, _NEAR_KEY))


class HasSignature(Protocol):
    """An object with a signature that is equal on every node, such as a ticket validator."""

    @property
    def signature(self) -> bytes | Callable[[], bytes]:
        """A digest of the object's kind and settings. It may be an attribute or a method."""
        ...


class GroupKey:
    """The 32-byte secret that a node must know to join a group.

    ``repr`` and ``str`` never show the secret. `reveal` returns it as text, which `from_secret`
    accepts. A pickle contains the secret, so that a key can be passed to a worker process. Protect
    the pickle like the key.

    A key is replaced by its `successor`, which leads to the same group. During that rotation the
    object also holds the previous key; see `keys`.

    Args:
        secret: The 32 bytes of the key. Most callers use `generate` or a ``from_`` method instead.

    Raises:
        ConfigError: ``secret`` is not 32 bytes long, or is all zeros.
    """

    __slots__ = (
        "_previous",
        "_secret",
        "derived_from",
        "fingerprint",
        "generation",
        "is_public",
        "lineage",
        "name",
    )

    def __init__(self, secret: bytes) -> None:
        if len(secret) != DIGEST_SIZE:
            raise ConfigError(f"a group key must have {DIGEST_SIZE} bytes, not {len(secret)}")
        if not any(secret):
            raise ConfigError("a group key must not be all zero bytes; use GroupKey.generate()")
        self._secret = bytes(secret)
        self.fingerprint: Final = Digest.hash(_FINGERPRINT, self._secret)
        """A hash that identifies the key. It grants no access, but show only its ``short`` form."""
        self.lineage = self.fingerprint
        """A hash that a key shares with its successors, so that rotating the key keeps the group id."""
        self.generation = 0
        """The number of keys that came before this one."""
        self.is_public = False
        """True for a key from `from_validator`, which others may be able to compute."""
        self.derived_from: tuple[Digest, ...] = ()
        """The lineages of the keys from which `derive` made this key, the original first. Not in `reveal`."""
        self.name = ""
        """The name that was passed to `derive`, if any. `reveal` omits it."""
        self._previous: Self | None = None

    @classmethod
    def _assemble(
        cls,
        secret: bytes,
        lineage: Digest,
        generation: int,
        previous: Self | None = None,
        *,
        is_public: bool = False,
    ) -> Self:
        key = cls(secret)
        key.is_public = is_public
        key.lineage, key.generation, key._previous = lineage, generation, previous
        if previous is not None and (
            previous.lineage != lineage or previous.generation >= generation
        ):
            raise ConfigError(
                "the first of two group keys must be the successor of the second; create it with "
                "`mosaik key rotate begin` or GroupKey.successor()"
            )
        return key

    @classmethod
    def _parse(cls, text: str) -> Self:
        first, *rest = text.split()
        secret, *ancestry = first.removesuffix(_PUBLIC).split(".")
        key = cls(bytes.fromhex(secret))
        lineage, generation = ancestry or (key.lineage.hex(), "0")
        previous = cls._parse(rest[0]) if rest else None
        return cls._assemble(
            key._secret,
            Digest(lineage),
            int(generation),
            previous,
            is_public=first.endswith(_PUBLIC),
        )

    @property
    def keys(self) -> tuple[Self, ...]:
        """The keys that this object holds, each on its own: the current one, and any previous one.

        There is a previous key only during a key rotation.
        """
        if self._previous is None:
            return (self,)
        alone = self._assemble(self._secret, self.lineage, self.generation)
        alone.derived_from = self.derived_from
        alone.name = self.name
        return alone, self._previous

    def successor(self) -> Self:
        """Begin a key rotation: return a new random key for the same group, which also holds this key.

        A member that is given the result accepts both keys until `Group.finish_key_rotation`. Afterwards,
        ``keys[0]`` is all that it needs.

        Raises:
            ConfigError: This object still holds a previous key.
        """
        if self._previous is not None:
            raise ConfigError(
                "a rotation of this group key is in progress; finish or undo it before the next one"
            )
        return self._assemble(os.urandom(DIGEST_SIZE), self.lineage, self.generation + 1, self)

    def derive(self, name: str) -> Self:
        """Derive from this key and ``name`` the key of a separate group, such as a collection's.

        The derived key does not reveal this key. Rotating this key rotates the derived keys too: deriving the
        same name from this key's `successor` gives the successor of the derived key.

        The status, the dashboard and the log show ``name``, so do not use it as a secret.
        """
        label = name.encode()
        secret = hmac.digest(self._secret, _DERIVED + label, "sha256")
        previous = self._previous and self._previous.derive(name)
        lineage = Digest.hash(_DERIVED, self.lineage, label)
        key = self._assemble(secret, lineage, self.generation, previous, is_public=self.is_public)
        key.derived_from = (*self.derived_from, self.lineage)
        key.name = name
        return key

    def issue(
        self,
        name: str,
        *,
        role: Role,
        expires_in: Seconds | None = None,
        prefixes: Iterable[str] | None = None,
        partial_prefixes: bool = False,
        allow: Iterable[str] | None = None,
        allow_watch: bool = False,
    ) -> Credential:
        """Return a credential with which a `Client` or an `Operator` can call this key's groups.

        No member is contacted. `Operator.revoke` ends all credentials with one name.

        Args:
            name: The caller's name. Credentials with the same name share leases and idempotency keys.
            role: "read" allows queries and watches, "write" also commands, and "operator" also
                the methods of `Operator`, except those that concern keys and credentials, or correct
                rows. "repair" also allows corrections.
            expires_in: The lifetime, in seconds or as a ``timedelta``. By default, it does not expire.
            prefixes: For `KeyValue`, the only prefixes of the keys and lock names that it may use. Each
                must end with a separator, such as "/".
            partial_prefixes: Allow a prefix that ends with a letter or a digit. "tenant1" then also covers
                the keys of "tenant10".
            allow: For a `Machine`, the names of the only commands and queries that it may call. A method
                that is declared with ``name=`` goes by that name.
            allow_watch: Let a credential with ``allow`` watch the machine's events. Others always may.

        Raises:
            ConfigError: An argument is invalid, or the key is from `from_validator`.
        """
        if self.is_public:
            raise ConfigError(
                "a key that is derived from a validator may be public, so it cannot issue "
                "credentials; use GroupKey.generate()"
            )
        if role not in ROLES:
            raise ConfigError(f"role must be one of {', '.join(ROLES)}, not {role!r:.80}")
        if expires_in is not None:
            expires_in = time.time() + seconds("expires_in", expires_in, least=0.001, most=10**10)
        limits = () if prefixes is None else _encode_prefixes(prefixes, role)
        calls = () if allow is None else _check_allow(allow, role)
        if calls and limits:
            raise ConfigError("prefixes are for KeyValue and allow is for a Machine; pass only one")
        if allow_watch and not calls:
            raise ConfigError(
                "a credential without allow may call and watch everything; name its commands and "
                "queries with allow, or leave out allow_watch"
            )
        name, issuer = check_caller_name(name), self.fingerprint
        claims = Claims(name, role, limits, expires_in, issuer, self.lineage, calls, allow_watch)
        try:
            encoded = encode_claims(claims)
        except CodecError as error:
            what = "names in allow" if calls else "prefixes"
            raise ConfigError(f"the {what} are too long; use fewer ({error})") from None
        if not partial_prefixes:
            choice = "pass partial_prefixes=True, or --partial-prefixes on the command line"
            require_whole_words((each.decode() for each in limits), choice)
        return self.credential_for(encoded)

    def credential_for(self, claims: bytes) -> Credential:
        """Derive the `Credential` with these encoded claims, which state its holder's name and rights.

        A member uses this to check a client's proof, and so need not store any credentials.
        """
        return Credential(claims, self._expand(_CREDENTIAL + claims), self.member_key().peer)

    def member_key(self) -> SecretKey:
        """Derive the signing key with which a member proves to a client that it holds the group key.

        The client verifies the signature with the public key in its `Credential`.
        """
        return SecretKey.from_bytes(self._expand(_MEMBER))

    def _expand(self, purpose: bytes) -> bytes:
        return HKDFExpand(SHA256(), DIGEST_SIZE, purpose).derive(self._secret)

    @classmethod
    def generate(cls) -> Self:
        """Return a new random key. Share it with the other members over a trusted channel."""
        return cls(os.urandom(DIGEST_SIZE))

    @classmethod
    def from_secret(cls, secret: str | bytes) -> Self:
        """Return the key for the output of `reveal`, or for another high-entropy secret.

        Use `from_passphrase` for anything that a person made up. The group id is public, so a weak
        secret can be guessed offline, and this method does not slow guessing down.

        Args:
            secret: The output of `reveal`, such as 64 hex digits. Any other value is hashed once.

        Raises:
            ConfigError: ``secret`` is empty or a credential. Or it is the output of `reveal` in quotes, or
                with a digit more or less, which would give the key of another group.
        """
        if not secret:
            raise ConfigError(
                "the secret of a group key must not be empty; use GroupKey.generate()"
            )
        text = secret.encode() if isinstance(secret, str) else secret
        _refuse_credential(text, "the secret")
        if _KEYS.fullmatch(text.strip()):
            return cls._parse(text.decode())
        if _NEAR_KEYS.fullmatch(text.removeprefix(b"b'").strip(_QUOTES)):  # as from str(bytes)
            raise ConfigError(
                "the secret looks like a group key that has kept its quotes or escapes, or has lost or "
                "gained a digit, so it would give another key; copy the key again. If a group already "
                "runs on this very text, keep its key: replace the text with the result of "
                "mosaik.GroupKey(mosaik.Digest(text)).reveal()"
            )
        return cls(Digest(secret))

    @classmethod
    def from_passphrase(cls, passphrase: str, *, salt: str = "") -> Self:
        """Derive a key from a passphrase with scrypt (RFC 7914).

        The call blocks for about 0.1 s, so make it before the event loop has other work.

        Args:
            passphrase: The passphrase. The same passphrase and salt always give the same key.
            salt: Text that distinguishes this group from others with the same passphrase, such as
                its name.

        Raises:
            ConfigError: ``passphrase`` is empty.
        """
        if not passphrase:
            raise ConfigError("the passphrase of a group key must not be empty")
        derived = hashlib.scrypt(
            passphrase.encode(),
            salt=_SALT + salt.encode(),
            n=_SCRYPT_N,
            r=8,
            p=1,
            maxmem=_SCRYPT_MEMORY,
            dklen=DIGEST_SIZE,
        )
        return cls(derived)

    @classmethod
    def from_validator(cls, validator: HasSignature) -> Self:
        """Derive a key from the settings of a ticket ``validator``. Equal validators give equal keys.

        A validator checks the tickets, such as JWTs, that allow nodes to join. Its ``signature`` is a digest
        of its settings.

        The key separates groups that have different validators. **In general it is not secret**:

        * If the validator has only public keys (`Es256`, `EdDsa`), anyone can compute the key.
          Tickets alone then decide who may join.
        * If it has a symmetric key (`Hs256`), the group key is as secret as that key. But a holder
          of that key can also issue any ticket, so tickets add no protection.
        * The keys of a key set are not an input, so rotating them does not change the group key.
        * The validator's signature is stored with the log and shown by operator commands. Anyone
          who sees it can compute the key.

        So the key is never used without a validator. Pass the same validator to `require_ticket` of a
        group or a stream, as ``tickets=`` of a collection, and as ``validators=`` of a `Client` or an
        `Operator`. Otherwise they raise `ConfigError`. They also do if every required validator is a `Jwt`
        with `require_subject`, because anyone can copy such a ticket. Use `generate` instead if unauthorized
        peers must not get as far as presenting a ticket. The key cannot `issue` credentials.
        """
        member = validator.signature
        signature = member() if callable(member) else member
        key = cls(Digest.hash(b"mosaik group key validator 1", bytes(signature)))
        key.is_public = True
        return key

    @classmethod
    def from_file(cls, path: str | Path, *, allow_group_access: bool | None = None) -> Self:
        """Read a key from a file that `write_file` or ``mosaik key generate`` created.

        The file must hold the output of `reveal`, apart from surrounding white space. A truncated
        file is refused, because it would give another, weaker key.

        Args:
            path: The key file.
            allow_group_access: Accept a file that its Unix group can access. None takes the value
                from ``MOSAIK_NETWORK__ALLOW_GROUP_ACCESS``.

        Raises:
            ConfigError: The file cannot be read, belongs to another user, is accessible to other
                users, or does not hold a key.
        """
        text = read_secret_file(
            path, "group key", limit=_MAX_FILE, allow_group_access=allow_group_access
        ).strip()
        _refuse_credential(text, f"the file {path}")
        if _KEYS.fullmatch(text) is None:
            raise ConfigError(
                f"the group key file {path} does not hold {2 * DIGEST_SIZE} hexadecimal "
                "digits or a rotated key; copy it again from another member, or create one with "
                "GroupKey.write_file"
            )
        return cls.from_secret(text)

    def write_file(self, path: str | Path) -> None:
        """Write the secret to a new file that only its owner can read. `from_file` reads it back.

        Raises:
            ConfigError: The file exists or cannot be created.
        """
        write_new_file(path, "group key", f"{self.reveal()}\n".encode())

    def reveal(self) -> str:
        """Return the secret as text, to store it or to share it with another member.

        A group's first key is 64 hex digits. A key that a rotation has created is followed by its `lineage`
        and `generation`, and during the rotation by a line with the previous key.
        """
        text = self._secret.hex()
        if self.lineage != self.fingerprint:
            text += f".{self.lineage.hex()}.{self.generation}"
        text += _PUBLIC if self.is_public else ""
        return text if self._previous is None else f"{text}\n{self._previous.reveal()}"

    def proof(
        self,
        *,
        binding: bytes,
        initiator: PeerId,
        acceptor: PeerId,
        by_initiator: bool,
        network: bytes,
        group: bytes,
    ) -> bytes:
        """Compute the proof, for a handshake, that one end of a connection (link) knows this key.

        The proof is an HMAC-SHA256 (RFC 2104) over fixed-width fields, so its input is unambiguous.

        Args:
            binding: The link's channel binding. It is unique per link, which prevents replay.
            initiator: The peer that dialled.
            acceptor: The peer that was dialled.
            by_initiator: True for the initiator's proof. Including the role prevents reflection.
            network: The network id.
            group: The group id.

        Raises:
            ConfigError: A field is not 32 bytes long.
        """
        fields = (binding, initiator, acceptor, network, group)
        if any(len(field) != DIGEST_SIZE for field in fields):
            raise ConfigError("every field of a group key proof must have 32 bytes")
        role = b"\1" if by_initiator else b"\2"
        return hmac.digest(self._secret, b"".join((_PROOF, role, *fields)), "sha256")

    def __eq__(self, other: object) -> bool:
        return isinstance(other, GroupKey) and hmac.compare_digest(self._secret, other._secret)

    def __hash__(self) -> int:
        return hash(self.fingerprint)

    def __repr__(self) -> str:
        return f"GroupKey(fingerprint={self.fingerprint.short})"

    def __reduce__(self) -> tuple[Callable[[str], Self], tuple[str]]:
        return type(self).from_secret, (self.reveal(),)


def _refuse_credential(text: bytes, source: str) -> None:
    if text.lstrip(_QUOTES).startswith(CREDENTIAL_PREFIX.encode()):
        raise ConfigError(
            f"{source} holds a client's credential, but this needs the group key. A client reads "
            "its credential with Credential.from_file or Credential.from_secret"
        )


def _encode_prefixes(prefixes: Iterable[str], role: Role) -> tuple[bytes, ...]:
    if role in ("operator", "repair"):
        raise ConfigError("an operator can back up every key, so that role takes no prefixes")
    given: list[object] = [] if isinstance(prefixes, str) else list(prefixes)
    valid = [each.encode() for each in given if isinstance(each, str) and each.isprintable()]
    if not given or len(valid) < len(given) or not all(valid):
        raise ConfigError('prefixes takes a list of printable, non-empty text, such as ["jobs/"]')
    return tuple(valid)


def _check_allow(allow: Iterable[str], role: Role) -> tuple[str, ...]:
    if role in ("operator", "repair"):
        raise ConfigError(
            "an operator can back up the whole state, so that role takes no allow; use the role write"
        )
    given: list[object] = [] if isinstance(allow, str) else list(allow)
    valid = [it for it in given if isinstance(it, str) and it.isprintable() and "," not in it]
    if not given or len(valid) < len(given) or not all(valid):
        raise ConfigError(
            'allow takes a list of the names of commands and queries, such as ["place", "page"]'
        )
    return tuple(sorted({*valid}))


def require_validator(
    key: GroupKey | Credential | None, validators: Sequence[object], user: str, remedy: str
) -> None:
    """Raise `ConfigError` if others may be able to compute ``key``, and need no ticket of their own either.

    That concerns a key from `GroupKey.from_validator`. ``validators`` are those that are required, which need
    not include the one that gave the key. For the error's message, ``user`` names what would use the key, and
    ``remedy`` says how to give it a ticket validator.
    """
    if not (isinstance(key, GroupKey) and key.is_public):
        return
    from mosaik.tickets.jwt import accepts_copied_tickets  # Slow to import, and rarely needed.

    if not all(map(accepts_copied_tickets, validators)):
        return
    missing = "ticket validator"
    if validators:
        missing += " that binds a ticket to its peer"
        remedy = (
            "But any peer can copy a ticket that require_subject() accepts. Require a validator "
            "without require_subject(), issue each peer a ticket for its own id, and go on deriving "
            f"the key from the old validator. {remedy}"
        )
    raise ConfigError(
        f"{user} has a key from GroupKey.from_validator but no {missing}. Others may be able to "
        f"compute such a key, so only tickets can protect it. {remedy}"
    )


def require_group_validator(key: GroupKey, validators: Sequence[object]) -> None:
    """Raise `ConfigError` if `require_validator` refuses a key that a group would accept.

    During a rotation, the group accepts the previous key too.
    """
    for each in key.keys:
        require_validator(
            each,
            validators,
            f"the collection {key.name!r}" if key.name else "the group",
            "Pass the validator to require_ticket() of a group or as tickets=[validator] of a "
            "collection, or set [group] issuer_keys. That changes the group id, so stop every member "
            "first, and keep durable data with `mosaik log rebind --require-ticket`. If the group has "
            "run like this under mosaik 0.15, its data is unchanged: install 0.15 again for the rebind, "
            "as docs/how-to/upgrade-mosaik.md says",
        )


def shared_secret(key: GroupKey | Credential) -> bytes:
    """Return a secret that a group key and all its credentials have in common.

    The secret gives no access to a member.
    """
    if isinstance(key, Credential):
        return bytes(key._member_key)  # pyright: ignore[reportPrivateUsage]  # users must not log it
    return bytes(key.member_key().peer)


def correction_proof(key: GroupKey, message: bytes) -> bytes:
    """Return the HMAC with which a member tells the leader that an operator may correct rows."""
    return hmac.digest(key._expand(_CORRECTION), message, "sha256")  # pyright: ignore[reportPrivateUsage]


def read_key_or_credential(path: str | Path, allow_group_access: bool) -> GroupKey | Credential:
    """Read a client's file, which holds a group key or a credential. See `GroupKey.from_file` for errors."""
    text = read_secret_file(path, "key", limit=_MAX_FILE, allow_group_access=allow_group_access)
    cls = Credential if text.lstrip().startswith(CREDENTIAL_PREFIX.encode()) else GroupKey
    return cls.from_file(path, allow_group_access=allow_group_access)


class KeyRing:
    """The keys that a running group accepts now. They change during a rotation.

    Attributes:
        accepted: One key, or the new and the old key.
        floor: The oldest generation of key that may be accepted. Earlier keys are retired, even if
            they are still configured.
    """

    def __init__(self, key: GroupKey) -> None:
        self.accepted = key.keys
        self.floor = 0
        self._watchers: list[Callable[[], None]] = []

    def find(self, fingerprint: bytes) -> GroupKey | None:
        return next((key for key in self.accepted if key.fingerprint == fingerprint), None)

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        """Call ``changed`` whenever the accepted keys change. Return a function that unsubscribes."""
        self._watchers.append(changed)
        return lambda: self._watchers.remove(changed)

    def replace(self, key: GroupKey) -> None:
        """From now on, accept the one or two keys that ``key`` holds, except those that were retired.

        Raise `ConfigError` if ``key`` belongs to another group, or if all its keys were retired.
        """
        if key.lineage != self.accepted[0].lineage:
            raise ConfigError(
                f"the key {key.fingerprint.short} is unrelated to the group's key and would lead to "
                "another group; create the new key from the current one with `mosaik key rotate "
                "begin` or GroupKey.successor()"
            )
        self._update(key.keys, self.floor)

    def retire_before(self, generation: int) -> None:
        """Permanently stop accepting the keys of generations before ``generation``.

        Raise `ConfigError` if no key would be left.
        """
        self._update(self.accepted, max(self.floor, generation))

    def _update(self, keys: tuple[GroupKey, ...], floor: int) -> None:
        accepted = tuple(key for key in keys if key.generation >= floor)
        if not accepted:
            raise ConfigError(
                f"the group key {keys[0].fingerprint.short} was retired by a rotation; copy the "
                "current key file from another member"
            )
        if (accepted, floor) != (self.accepted, self.floor):
            self.accepted, self.floor = accepted, floor
            for changed in list(self._watchers):
                changed()
