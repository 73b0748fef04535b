"""JSON Web Tokens as tickets: who may bond is who has one that an accepted key signed.

::

    validator = (
        Jwt.with_key(Es256.from_file("issuer.pub"))
        .allow_issuer("my-app")
        .allow_audience("billing")
        .max_lifetime(timedelta(days=7))
    )

A token is a ticket if all of this holds, and what is not said is refused:

* It has at most 8 KiB, three parts, and a header of at most 1 KiB in strict JSON without ``crit`` or ``b64``.
* Its ``alg`` is that of a configured key which verifies its signature. Each key is tried with its own
  algorithm alone. A ``kid`` passes over the keys that have another one.
* ``sub`` is the id of the peer that shows it, in lower-case hexadecimal digits; ``exp`` lies ahead and
  ``nbf``, if there, does not; and all that the methods below ask for holds.
* Registered claims have the one type each: ``iss``, ``sub``, ``aud`` and ``jti`` one text, ``exp``, ``nbf``
  and ``iat`` a whole number of seconds from 0 to 2^53. No name stands twice.

Times are compared without leeway to the clock of the node, which is an argument of `validate`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, NoReturn, Self

import msgspec

from mosaik._util.validation import Seconds, seconds
from mosaik.errors import ConfigError, InvalidTicket
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry
from mosaik.tickets.expiration import MAX_DURATION, Expiration
from mosaik.tickets.keys.base import VerifyingKey
from mosaik.tickets.keys.keyset import MAX_KEYS, KeySet, check_verifying_key
from mosaik.tickets.policy import ClaimsPolicy
from mosaik.tickets.pyjwt import require_pyjwt, verify_token
from mosaik.tickets.strict_json import canonical_json
from mosaik.tickets.tlv import encode_tlv
from mosaik.tickets.token import REGISTERED, JwtClaims, JwtHeader, quote

__all__ = ["JWT_CLASS", "Jwt", "check_text"]

#: The class of tickets that are JSON Web Tokens.
JWT_CLASS: Final = Digest("mosaik.tickets.jwt.v1")

_SIGNATURE: Final = b"mosaik jwt validator 1"
_MAX_LEEWAY: Final = 3600.0

if TYPE_CHECKING:
    _constructor = classmethod
else:

    class _constructor(classmethod):  # stands for classmethod
        """A constructor that a finished validator does not have: it would lose its rules in silence."""

        def __get__(self, instance: Any, owner: Any = None) -> Any:
            if instance is not None:
                raise ConfigError(
                    f"{self.__func__.__name__}() begins a validator; add_key() gives one more keys"
                )
            return super().__get__(instance, owner)


class Jwt:
    """Accepts JSON Web Tokens by the rules that its methods add. Each of them returns another validator.

    With HMAC keys (`Hs256` and its kind) the verifying key is the signing key, so every node that checks
    tickets can make them; with `Es256`, `EdDsa` and their kind only the issuer can.

    Tickets are public: they travel in peers' entries. That they cannot be used by others is due to ``sub``
    alone, which by default has to be the peer that shows the ticket.
    """

    __slots__ = ("_keys", "_policy", "_sets", "signature")

    #: Which tickets it judges: `JWT_CLASS`.
    class_: Digest = JWT_CLASS

    def __init__(
        self, keys: tuple[VerifyingKey, ...], sets: tuple[KeySet, ...], policy: ClaimsPolicy
    ) -> None:
        """Not called from outside: `with_key` and `key_set` begin a validator."""
        require_pyjwt()
        if len(keys) > MAX_KEYS:
            raise ConfigError(f"a validator has at most {MAX_KEYS} keys; take old ones away")
        self._keys = keys
        self._sets = sets
        self._policy = policy
        # A kid counts, since a key is passed over for it. None of them is empty.
        pinned = sorted((k.algorithm, k.fingerprint, k.kid or "") for k in keys)
        named = sorted(key_set.name for key_set in sets)
        fields = (tuple(pinned), tuple(named), policy.signature_fields())
        self.signature: Final = Digest.hash(_SIGNATURE, JWT_CLASS, encode_tlv(fields))
        """Names all that it asks: different for any two validators that judge differently, and the same
        in whichever order its methods were called. A key set enters by its name."""

    # -- keys ---------------------------------------------------------------------------------------

    @_constructor
    def with_key(cls, key: VerifyingKey | KeySet) -> Self:
        """Begins a validator that accepts what this key, or one of this set, signed.

        Raises:
            ConfigError: it is no key that verifies, or PyJWT is not installed.
        """
        return cls((), (), ClaimsPolicy()).add_key(key)

    @_constructor
    def key_set(cls, name: str, *keys: VerifyingKey) -> Self:
        """Begins a validator whose keys can be exchanged: they enter the group's id by the name alone.

        `replace_keys` exchanges them at this node. Every node has to be given the new keys; the order of
        steps is told at `mosaik.tickets.keys.keyset`.

        Raises:
            ConfigError: the name is empty, there are no keys or too many, or PyJWT is not installed.
        """
        return cls.with_key(KeySet(name, *keys))

    def add_key(self, key: VerifyingKey | KeySet) -> Self:
        """Accepts what this key, or one of this set, signed as well.

        A single key changes the signature, and so the group's id: a group that is to outlive its keys has
        them in a `key_set`.

        Raises:
            ConfigError: it is no key that verifies, one too many, or another set of the same name.
        """
        if isinstance(key, KeySet):
            if key in self._sets:
                return self
            if any(known.name == key.name for known in self._sets):
                raise ConfigError(f"there are two key sets with the name {key.name!r}")
            return type(self)(self._keys, (*self._sets, key), self._policy)
        if check_verifying_key(key) in self._keys:
            return self
        return type(self)((*self._keys, key), self._sets, self._policy)

    def replace_keys(self, *keys: VerifyingKey) -> None:
        """Exchanges the keys of its key set, for this validator and all that were made from it.

        Raises:
            ConfigError: it has not exactly one set, or the set does not take the keys.
        """
        if len(self._sets) != 1:
            raise ConfigError(
                f"this validator has {len(self._sets)} key sets; replace_keys() is for one that was begun "
                "with key_set(), and KeySet.replace_keys() for those with several"
            )
        self._sets[0].replace_keys(*keys)

    @property
    def keys(self) -> tuple[VerifyingKey, ...]:
        """All keys that count now, those in sets included."""
        return (*self._keys, *(key for keys in self._sets for key in keys.keys))

    def watch(self, changed: Callable[[], None]) -> Callable[[], None]:
        """Has ``changed`` called after each exchange of keys, until the returned function is called."""
        cancels = [keys.watch(changed) for keys in self._sets]

        def unwatch() -> None:
            for cancel in cancels:
                cancel()

        return unwatch

    # -- rules --------------------------------------------------------------------------------------

    def allow_issuer(self, issuer: str) -> Self:
        """``iss`` has to be this, or another one that was allowed. Without any, everything is.

        Raises:
            ConfigError: it is not text.
        """
        return self._with(issuers=self._policy.issuers | {check_text("allow_issuer", issuer)})

    def allow_audience(self, audience: str) -> Self:
        """``aud`` has to be this, or another one that was allowed. Without any, it is not looked at.

        Raises:
            ConfigError: it is not text.
        """
        return self._with(
            audiences=self._policy.audiences | {check_text("allow_audience", audience)}
        )

    def allow_type(self, type_: str) -> Self:
        """``typ`` has to be exactly this, or another one that was allowed. Without any, it is not looked at.

        Give tickets a type of their own where the same keys sign other tokens, too.

        Raises:
            ConfigError: it is not text.
        """
        return self._with(types=self._policy.types | {check_text("allow_type", type_)})

    def require_subject(self, subject: str) -> Self:
        """``sub`` has to be this **instead of** the id of the peer that shows the ticket.

        Such a ticket is not bound to a peer. It is public like every ticket, so whoever hears of it can
        copy it into an entry of his own: use it only where another validator, or a group key that is a
        secret, keeps strangers out.

        Raises:
            ConfigError: it is not text, or another subject is required already.
        """
        wanted = check_text("require_subject", subject)
        if self._policy.subject not in (None, wanted):
            raise ConfigError("require_subject: no ticket has two subjects")
        return self._with(subject=wanted)

    def require_claim(self, name: str, value: Any) -> Self:
        """A claim that is not one of the registered has to be there and equal this JSON value exactly.

        ``1``, ``1.0`` and ``True`` differ; the order of an object's names does not count. All claims that
        are required have to be there.

        Raises:
            ConfigError: it is a registered claim, no JSON value, or required with another value already.
        """
        key = check_text("require_claim", name)
        if key in REGISTERED:
            raise ConfigError(f"require_claim: {key} has a meaning and a method of its own")
        try:
            wanted = canonical_json(value)
        except ValueError as error:
            raise ConfigError(f"require_claim: the value of {quote(key)}: {error}") from error
        if self._policy.claims.get(key, wanted) != wanted:
            raise ConfigError(f"require_claim: no ticket has two values of {quote(key)}")
        return self._with(claims={**self._policy.claims, key: wanted})

    def allow_non_expiring(self) -> Self:
        """``exp`` may be missing. A ticket that never expires ends only when its key does."""
        return self._with(non_expiring=True)

    def max_lifetime(self, duration: Seconds) -> Self:
        """``exp`` lies at most so far ahead; earlier than that the ticket is not valid *yet*.

        Does not apply to a ticket without ``exp``, where `allow_non_expiring` lets that pass.

        Raises:
            ConfigError: it is not a duration of 0 to 10^10 s.
        """
        return self._with(max_lifetime=_duration("max_lifetime", duration))

    def max_age(self, duration: Seconds) -> Self:
        """``iat`` has to be there and lie less than so long ago, and not ahead; the ticket ends by then.

        Raises:
            ConfigError: it is not a duration of 0 to 10^10 s.
        """
        return self._with(max_age=_duration("max_age", duration))

    def leeway(self, duration: Seconds) -> Self:
        """Clocks may differ by so much: what is too early is so much earlier, what expires so much later.

        Raises:
            ConfigError: it is not a duration of 0 to 3600 s.
        """
        return self._with(leeway=_duration("leeway", duration, most=_MAX_LEEWAY))

    def _with(self, **changes: Any) -> Self:
        return type(self)(self._keys, self._sets, msgspec.structs.replace(self._policy, **changes))

    # -- judging ------------------------------------------------------------------------------------

    def validate(self, data: bytes, entry: PeerEntry, now: float) -> Expiration:
        """Until when this ticket of this peer is valid.

        Raises:
            InvalidTicket: it is not, or not yet.
        """
        header, token = JwtHeader.parse(data)
        claims = JwtClaims.parse(self._verify(header, token))
        return self._policy.validate(header, claims, entry, now)

    def _verify(self, header: JwtHeader, token: str) -> bytes:
        """The payload, if one of the keys signed it."""
        keys = [key for key in self.keys if key.algorithm == header.algorithm]
        if not keys:
            raise InvalidTicket(f"its alg is {quote(header.algorithm)}, which no key here is for")
        if header.kid is not None:
            keys = [key for key in keys if key.kid in (None, header.kid)]
            if not keys:
                raise InvalidTicket(f"its kid is {quote(header.kid)}, which no key here has")
        for key in keys:
            payload = verify_token(token, key.algorithm, key.material)
            if payload is not None:
                return payload
        raise InvalidTicket("no key here made its signature")

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self

    def __reduce__(self) -> NoReturn:
        raise TypeError("a Jwt is not pickled: its keys may be secret; make it anew")

    def __repr__(self) -> str:
        parts = map(repr, (*self._keys, *self._sets))
        return f"Jwt({', '.join((*parts, *self._policy.describe()))})"


def check_text(name: str, value: Any) -> str:
    """The value, if it is text that a token can hold.

    Raises:
        ConfigError: it is not; names it.
    """
    if not isinstance(value, str):
        raise ConfigError(f"{name} takes text, not {type(value).__name__}")
    try:
        value.encode()
    except UnicodeEncodeError:
        raise ConfigError(f"{name} has half a surrogate pair, which no token can hold") from None
    return value


def _duration(name: str, value: object, *, most: float = MAX_DURATION) -> float:
    # To the microsecond, as it enters the signature, so that what judges alike is named alike.
    return round(seconds(name, value, most=most), 6)
