"""The `Jwt` validator: each rule, and the expiration that it returns."""

import copy
import pickle
import time
from datetime import timedelta
from typing import Any

import jwt
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.errors import ConfigError, InvalidTicket
from mosaik.tickets import (
    EdDsaSigningKey,
    Es256SigningKey,
    Expiration,
    Hs256,
    Jwt,
    JwtTicketBuilder,
    SigningKey,
    Ticket,
)
from mosaik.tickets.validator import ticket_expiration
from tests.tickets.forge import ED, ES, HS, KEYS, NOW, PEER, accepted, claims, entry, forged

PLAIN = Jwt.with_key(HS)


def validate(validator: Jwt, now: float = NOW, **changes: Any) -> Expiration:
    return validator.validate(forged(HS, claims(**changes)), entry(), now)


def is_accepted(validator: Jwt, now: float = NOW, **changes: Any) -> bool:
    return not validate(validator, now, **changes).is_expired(now)


def refused(validator: Jwt, reason: str, now: float = NOW, **changes: Any) -> InvalidTicket:
    with pytest.raises(InvalidTicket, match=reason) as error:
        validate(validator, now, **changes)
    return error.value


@pytest.mark.parametrize("key", KEYS, ids=[key.algorithm for key in KEYS])
def test_token_of_every_algorithm_is_accepted_until_exp(key: SigningKey) -> None:
    validator = Jwt.with_key(key.verifying_key())
    assert validator.validate(forged(key), entry(), NOW) == Expiration.at(NOW + 60)
    other = type(key).random()
    with pytest.raises(InvalidTicket, match="no configured key verifies the token's signature"):
        validator.validate(forged(other), entry(), NOW)
    peer_entry = entry(Ticket(Jwt.class_, forged(key)), Ticket(Jwt.class_, forged(other)))
    assert ticket_expiration(validator, peer_entry, NOW) == Expiration.at(NOW + 60)


def test_any_configured_key_can_verify() -> None:
    validator = PLAIN.add_key(ES.verifying_key()).add_key(ED.verifying_key())
    for key in (HS, ES, ED):
        assert accepted(validator, forged(key))
    with pytest.raises(InvalidTicket):
        validator.validate(forged(Hs256.random()), entry(), NOW)
    with pytest.raises(InvalidTicket, match="alg is 'EdDSA', which no configured key uses"):
        PLAIN.validate(forged(ED), entry(), NOW)


def test_fractional_times_never_extend_the_validity() -> None:
    assert validate(PLAIN, exp=NOW + 60.9) == Expiration.at(NOW + 60)
    assert refused(PLAIN, "not valid before", nbf=NOW + 0.1).retry_at == NOW + 0.1
    assert is_accepted(PLAIN, NOW + 0.1, nbf=NOW + 0.1)
    assert validate(PLAIN.max_age(10), iat=NOW - 0.5) == Expiration.at(NOW + 9.5)
    refused(PLAIN.max_age(10), "in the future", iat=NOW + 0.5)


@pytest.mark.parametrize("value", [True, float("nan"), float("inf"), float("-inf")])
def test_time_that_is_no_finite_number_is_refused(value: float) -> None:
    for name in ("exp", "nbf", "iat"):
        members = claims(**{name: value})
        with pytest.raises(InvalidTicket, match="malformed token payload"):
            PLAIN.validate(forged(HS, members), entry(), NOW)


def test_alg_ed25519_is_accepted_only_with_an_ed25519_key() -> None:
    validator = Jwt.with_key(ED.verifying_key())
    assert accepted(validator, forged(ED, alg="Ed25519"))
    with pytest.raises(InvalidTicket, match="no configured key verifies"):
        accepted(validator, forged(EdDsaSigningKey.random(), alg="Ed25519"))
    for key in (HS, ES):
        with pytest.raises(InvalidTicket, match="'Ed25519', which no configured key uses"):
            accepted(Jwt.with_key(key.verifying_key()), forged(key, alg="Ed25519"))
    issued = JwtTicketBuilder(ED).build(PEER).data
    assert jwt.get_unverified_header(issued)["alg"] == "EdDSA"


def test_ecdsa_signature_of_the_wrong_size_is_refused_with_its_size() -> None:
    token = forged(ES).rpartition(b".")[0] + b"." + b"A" * 84
    with pytest.raises(InvalidTicket, match="has 63 bytes, but ES256 needs 64"):
        accepted(Jwt.with_key(ES.verifying_key()), token)


def test_validator_is_immutable() -> None:
    before = (PLAIN.signature, repr(PLAIN))
    PLAIN.add_key(ES.verifying_key()).allow_issuer("i").max_age(5).require_claim("a", 1)
    assert (PLAIN.signature, repr(PLAIN)) == before
    assert copy.deepcopy(PLAIN) is copy.copy(PLAIN) is PLAIN


# -- issuer, audience, subject and private claims --------------------------------------------------


def test_allow_issuer_requires_exact_match() -> None:
    either = PLAIN.allow_issuer("issuer").allow_issuer("other")
    assert is_accepted(either)
    assert is_accepted(either, iss="other")
    assert is_accepted(PLAIN, iss=None)
    refused(either, "has iss 'unknown'", iss="unknown")
    refused(either, "has no iss", iss=None)
    refused(either, "iss", iss="issuer ")
    refused(either, "iss", iss="Issuer")
    refused(either, "iss", iss="issuer,other")


def test_allow_audience_requires_listed_audience() -> None:
    either = PLAIN.allow_audience("a").allow_audience("b")
    assert is_accepted(either, aud="a")
    assert is_accepted(either, aud="b")
    assert is_accepted(either, aud=["c", "b"])
    refused(either, "lists no audience", aud=[])
    assert is_accepted(PLAIN, aud="any")
    refused(either, "has aud 'c'", aud="c")
    refused(either, "has no aud")


def test_subject_must_be_peer_id_or_required_subject() -> None:
    refused(PLAIN, "has no sub", sub=None)
    refused(PLAIN, "token's sub is", sub="ff" * 32)
    refused(PLAIN, "token's sub is", sub=PEER.hex().upper())
    refused(PLAIN, "token's sub is", sub=PEER.hex() + " ")
    other = PLAIN.require_subject("shared")
    assert is_accepted(other, sub="shared")
    refused(other, "token's sub is")
    refused(other, "has no sub", sub=None)
    assert is_accepted(PLAIN.require_subject(""), sub="")


def test_allow_type_requires_exact_match() -> None:
    typed = PLAIN.allow_type("ticket+jwt").allow_type("other")
    for kind in ("ticket+jwt", "other"):
        assert accepted(typed, forged(HS, typ=kind))
    for kind in ("JWT", "Ticket+JWT"):
        with pytest.raises(InvalidTicket, match="has typ"):
            typed.validate(forged(HS, typ=kind), entry(), NOW)
    with pytest.raises(InvalidTicket, match="has no typ"):
        typed.validate(forged(HS, header={"alg": "HS256"}), entry(), NOW)
    assert accepted(PLAIN, forged(HS, header={"alg": "HS256"}))


WANTED: dict[str, tuple[Any, list[Any]]] = {
    "number": (1, [1.0, True, "1", None, [1], 2]),
    "boolean": (True, [1, "true", False]),
    "null": (None, [0, False, "", []]),
    "object": (
        {"a": 1, "b": [2]},
        [{"a": 1}, {"a": 1, "b": [2], "c": 3}, {"a": 1, "b": 2}],
    ),
    "list": ([1, 2], [[2, 1], [1], [1, 2, 3], "[1,2]"]),
    "text": ("é", ["e", "É"]),
}


@pytest.mark.parametrize("name", WANTED)
def test_required_claim_must_match_exactly(name: str) -> None:
    wanted, others = WANTED[name]
    validator = PLAIN.require_claim("role", wanted)
    assert accepted(validator, forged(HS, {**claims(), "role": wanted}))
    for other in others:
        with pytest.raises(InvalidTicket, match="'role' is not the required value"):
            validator.validate(forged(HS, {**claims(), "role": other}), entry(), NOW)
    with pytest.raises(InvalidTicket, match="has no 'role'"):
        validator.validate(forged(HS, claims()), entry(), NOW)


def test_all_required_claims_must_be_present() -> None:
    both = PLAIN.require_claim("a", 1).require_claim("b", {"y": 2, "x": 1})
    assert is_accepted(both, a=1, b={"x": 1, "y": 2})
    refused(both, "has no 'b'", a=1)
    refused(both, "has no 'a'", b={"x": 1, "y": 2})


# -- times -----------------------------------------------------------------------------------------


def test_token_expires_exactly_at_exp() -> None:
    exp = int(NOW) + 60
    assert validate(PLAIN, exp - 0.001) == Expiration.at(exp)
    for now in (exp, exp + 0.001, exp + 1, exp + 10**9):
        assert refused(PLAIN, "the token expired at 2027", now).retry_at is None
    assert validate(PLAIN, exp=2**53) == Expiration.at(2**53)


def test_missing_exp_requires_allow_non_expiring() -> None:
    refused(PLAIN, "has no exp", exp=None)
    lax = PLAIN.allow_non_expiring()
    assert validate(lax, exp=None).is_never
    assert validate(lax) == Expiration.at(NOW + 60)
    refused(lax, "expired", exp=int(NOW))
    with pytest.raises(InvalidTicket, match="'exp' is null"):
        lax.validate(forged(HS, f'{{"sub":"{PEER.hex()}","exp":null}}'), entry(), NOW)


def test_token_before_nbf_is_rejected_with_retry_time() -> None:
    assert is_accepted(PLAIN, nbf=int(NOW))
    error = refused(PLAIN, "not valid before", nbf=int(NOW) + 1)
    assert error.retry_at == NOW + 1
    assert is_accepted(PLAIN, error.retry_at or 0, nbf=int(NOW) + 1)


def test_permanently_invalid_token_has_no_retry_time() -> None:
    """A token that is both early and invalid is rejected as invalid."""
    early = int(NOW) + 10
    picky = PLAIN.allow_issuer("issuer").allow_audience("a").require_claim("a", 1).max_age(20)
    wrongs: list[dict[str, Any]] = [
        *({"iss": "x"}, {"aud": "x"}, {"a": 2}, {"sub": "x"}, {"exp": int(NOW)}),
        *({"exp": None}, {"iat": None}, {"iat": int(NOW) - 20}),
    ]
    early_but: dict[str, Any] = {"aud": "a", "a": 1, "iat": int(NOW), "nbf": early}
    assert refused(picky, "before", **early_but).retry_at == early
    for wrong in wrongs:
        assert refused(picky, "the token", **early_but | wrong).retry_at is None


def test_max_lifetime_delays_token_with_distant_exp() -> None:
    limited = PLAIN.max_lifetime(60)
    assert is_accepted(limited)
    error = refused(limited, "further ahead than max_lifetime allows", NOW - 0.5)
    assert error.retry_at == NOW, "the token becomes valid later"
    assert is_accepted(limited, error.retry_at or 0)
    assert is_accepted(limited.leeway(2), NOW - 2), "leeway covers an issuer whose clock is ahead"
    assert PLAIN.max_lifetime(timedelta(minutes=1)).signature == limited.signature
    refused(PLAIN.max_lifetime(0), "further ahead")
    assert validate(limited.allow_non_expiring(), exp=None).is_never


@pytest.mark.slow
@settings(deadline=None)
@given(st.floats(0, 10**6), st.floats(0, 100))
def test_token_becomes_valid_at_retry_time(lifetime: float, leeway: float) -> None:
    """Rounding must not make the token too early again at its own `retry_at`."""
    limited = PLAIN.max_lifetime(lifetime).leeway(leeway).max_age(10**7)
    late = {"exp": int(NOW) + 10**6 + 10, "iat": int(NOW), "nbf": int(NOW) + 1}
    for start in (NOW - 200.0, NOW, NOW + 0.5):
        moments = [start]
        for _ in range(4):  # three checks can each report the token as too early
            answer = try_validate(limited, moments[-1], **late)
            if isinstance(answer, Expiration) or answer.retry_at is None:
                break
            moments.append(answer.retry_at)
        else:
            pytest.fail("the token never becomes valid")
        assert moments == sorted(set(moments))
        # With a zero lifetime the token expires as soon as it is allowed.
        assert isinstance(answer, Expiration) or lifetime < 1e-3


def try_validate(validator: Jwt, now: float, **changes: Any) -> Expiration | InvalidTicket:
    try:
        return validate(validator, now, **changes)
    except InvalidTicket as error:
        return error


def test_max_age_limits_time_since_iat() -> None:
    young = PLAIN.max_age(30)
    iat = int(NOW)
    assert validate(young, iat=iat) == Expiration.at(NOW + 30), "max_age is reached before exp"
    assert validate(young, iat=iat, exp=iat + 10) == Expiration.at(NOW + 10)
    assert is_accepted(young, NOW + 29.9, iat=iat)
    assert refused(young, "too long ago", NOW + 30, iat=iat).retry_at is None
    refused(young, "no iat, which max_age requires", iat=None)
    error = refused(young, "which is in the future", NOW - 1, iat=iat)
    assert error.retry_at == NOW
    assert is_accepted(young, error.retry_at or 0, iat=iat)
    assert is_accepted(PLAIN, NOW - 1, iat=iat), "iat is not checked without max_age"
    assert validate(young.allow_non_expiring(), iat=iat, exp=None) == Expiration.at(NOW + 30)
    refused(PLAIN.max_age(0), "too long ago", iat=iat)


def test_leeway_extends_validity_at_both_ends() -> None:
    lax = PLAIN.leeway(5)
    assert validate(lax, NOW + 64.9) == Expiration.at(NOW + 65)
    refused(lax, "expired", NOW + 65)
    assert is_accepted(lax, nbf=int(NOW) + 5)
    assert refused(lax, "before", nbf=int(NOW) + 6).retry_at == NOW + 1
    aged = lax.max_age(30)
    assert validate(aged, NOW - 5, iat=int(NOW)) == Expiration.at(NOW + 35)
    assert refused(aged, "in the future", NOW - 6, iat=int(NOW)).retry_at == NOW - 5
    assert validate(lax, exp=2**53, iat=2**53) == Expiration.at(2**53)


# -- kid -------------------------------------------------------------------------------------------


def test_kid_skips_keys_with_different_kid() -> None:
    named, other = Hs256(HS.reveal(), kid="a"), Hs256.random(kid="b")
    validator = Jwt.with_key(named).add_key(other)
    for kid in ("a", None):
        token = forged(HS) if kid is None else forged(HS, kid=kid)
        assert accepted(validator, token)
    with pytest.raises(InvalidTicket, match="no configured key verifies"):
        validator.validate(forged(HS, kid="b"), entry(), NOW)
    with pytest.raises(InvalidTicket, match="kid is 'c', which no configured key has"):
        validator.validate(forged(HS, kid="c"), entry(), NOW)
    assert accepted(PLAIN, forged(HS, kid="c")), "a key without a kid is always tried"
    assert accepted(PLAIN.add_key(other), forged(HS, kid="b")), "even if another key has that kid"


# -- configuration ---------------------------------------------------------------------------------


@pytest.mark.parametrize("key", [ES, EdDsaSigningKey.random(), HS.reveal(), "text", None, Hs256])
def test_validator_requires_verifying_key(key: Any) -> None:
    for use in (Jwt.with_key, PLAIN.add_key):
        with pytest.raises(ConfigError, match=r"verifying_key\(\)|takes keys such as"):
            use(key)


def test_constructors_cannot_be_called_on_instance() -> None:
    finished: Any = PLAIN.allow_issuer("issuer")
    with pytest.raises(ConfigError, match=r"with_key\(\) creates a new validator"):
        finished.with_key(ES.verifying_key())
    with pytest.raises(ConfigError, match=r"key_set\(\) creates a new validator"):
        finished.key_set("name", ES.verifying_key())


def test_validator_limits_number_of_keys() -> None:
    validator = PLAIN
    for _ in range(15):
        validator = validator.add_key(Hs256.random())
    assert validator.add_key(HS).keys == validator.keys, "a duplicate key is not added"
    with pytest.raises(ConfigError, match="at most 16 keys"):
        validator.add_key(Hs256.random())


@pytest.mark.parametrize("wrong", [None, 5, b"text", ["a"], "\ud800"])
def test_rules_reject_non_string_names(wrong: Any) -> None:
    for use in (
        PLAIN.allow_issuer,
        PLAIN.allow_audience,
        PLAIN.allow_type,
        PLAIN.require_subject,
    ):
        with pytest.raises(ConfigError):
            use(wrong)
    with pytest.raises(ConfigError):
        PLAIN.require_claim(wrong, 1)


def test_unsatisfiable_rules_are_rejected() -> None:
    subject = PLAIN.require_subject("a")
    assert subject.require_subject("a").signature == subject.signature
    with pytest.raises(ConfigError, match="two subjects"):
        subject.require_subject("b")
    claim = PLAIN.require_claim("a", 1)
    assert claim.require_claim("a", 1).signature == claim.signature
    with pytest.raises(ConfigError, match="two values of 'a'"):
        claim.require_claim("a", True)
    for name in ("iss", "sub", "aud", "exp", "nbf", "iat", "jti"):
        with pytest.raises(ConfigError, match="is a registered claim"):
            PLAIN.require_claim(name, "x")
    for value in (float("nan"), {1: 2}, b"bytes", object()):
        with pytest.raises(ConfigError, match="the value of 'a'"):
            PLAIN.require_claim("a", value)


@pytest.mark.parametrize("wrong", [-1, float("nan"), float("inf"), "1", True, None, 10**11])
def test_rules_reject_invalid_durations(wrong: Any) -> None:
    for use in (PLAIN.max_lifetime, PLAIN.max_age, PLAIN.leeway):
        with pytest.raises(ConfigError, match=r"max_lifetime|max_age|leeway"):
            use(wrong)
    with pytest.raises(ConfigError, match="leeway"):
        PLAIN.leeway(3601)


def test_repr_shows_rules_and_hides_secrets() -> None:
    validator = (
        Jwt.key_set("issuers", HS)
        .add_key(ES.verifying_key())
        .allow_issuer("me")
        .allow_audience("you")
        .allow_type("t")
        .require_subject("s")
        .require_claim("role", "hidden")
        .allow_non_expiring()
        .max_age(5)
        .leeway(1)
    )
    text = repr(validator)
    for part in (
        "'issuers'",
        "Es256",
        "['me']",
        "['you']",
        "['t']",
        "'s'",
        "role",
        "max_age=5.0",
        "non_expiring",
    ):
        assert part in text
    assert HS.reveal().hex()[:8] not in text
    assert HS.fingerprint.hex() not in text, "the full fingerprint would reveal the signature"
    for protocol in range(pickle.HIGHEST_PROTOCOL + 1):
        with pytest.raises(TypeError, match="not pickled"):
            pickle.dumps(validator, protocol)


def test_accepted_token_is_also_accepted_by_pyjwt() -> None:
    """Cross-check with all of PyJWT's own claim checks enabled."""
    key = Es256SigningKey.random()
    now = int(time.time())
    validator = Jwt.with_key(key.verifying_key()).allow_issuer("issuer").allow_audience("a")
    members = claims(aud="a", exp=now + 60, nbf=now - 1, iat=now - 1, jti="1")
    token = forged(key, members)
    assert validator.validate(token, entry(), now).seconds == now + 60
    decoded = jwt.decode(
        token.decode(),
        jwt.Key.load(key.verifying_key().material, "ES256"),
        algorithms=["ES256"],
        audience="a",
        issuer="issuer",
        subject=PEER.hex(),
        options={"require": ["exp", "iat", "nbf", "iss", "aud", "sub", "jti"]},
    )
    assert decoded == members


def test_unchecked_audience_is_accepted_with_one_warning(caplog: pytest.LogCaptureFixture) -> None:
    validator, tickets = Jwt.with_key(ES.verifying_key()), JwtTicketBuilder(ES).expires_in(60)
    plain, named = (it.build(PEER, now=NOW).data for it in (tickets, tickets.audience("billing")))
    validator.validate(plain, entry(), NOW)
    validator.allow_audience("billing").validate(named, entry(), NOW)
    assert not caplog.records
    for _ in range(2):
        validator.validate(named, entry(), NOW)
    (warning,) = caplog.messages
    assert all(each in warning for each in ("[group] audience", "group id", "from_validator"))
