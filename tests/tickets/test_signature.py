"""A validator's signature is unique to its configuration and independent of call order."""

import random
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from mosaik.tickets import Hs256, Jwt
from tests.tickets.forge import ED, ES, HS

PLAIN = Jwt.with_key(HS)

KEYS = {
    "hs": HS,
    "hs named": Hs256(HS.reveal(), kid="a"),
    "hs with another kid": Hs256(HS.reveal(), kid="b"),
    "es": ES.verifying_key(),
    "ed": ED.verifying_key(),
    # The bytes of a public key, used as an HMAC secret.
    "hs of ed": Hs256(ED.verifying_key().to_bytes()),
}
NAMES = st.sets(st.sampled_from(["", "a", "b", "a,b", "b,a", "ab", "a\0b"]), max_size=3)
JSON: dict[str, Any] = {
    "one": 1,
    "1.0": 1.0,
    "true": True,
    "text": "1",
    "list": [1],
    "object": {"a": 1},
    "null": None,
}
DURATIONS = st.sampled_from([None, 0, 1, 60])

CONFIG = st.fixed_dictionaries(
    {
        "keys": st.sets(st.sampled_from(sorted(KEYS)), min_size=1, max_size=3),
        "set": st.sampled_from([None, "a", "b", "a,b", "hs256"]),
        "issuers": NAMES,
        "audiences": NAMES,
        "types": NAMES,
        "subject": st.sampled_from([None, "", "a", "b"]),
        "claims": st.dictionaries(
            st.sampled_from(["a", "b", "", "ab"]), st.sampled_from(sorted(JSON)), max_size=2
        ),
        "non_expiring": st.booleans(),
        "max_lifetime": DURATIONS,
        "max_age": DURATIONS,
        "leeway": st.sampled_from([0, 1, 60]),
    }
)


def build(config: dict[str, Any], seed: int = 0) -> Jwt:
    """Build the configured validator, calling its methods in an order chosen by `seed`."""
    first, *others = sorted(config["keys"])
    steps: list[Callable[[Jwt], Jwt]] = [lambda v, k=KEYS[key]: v.add_key(k) for key in others]  # type: ignore[misc]  # each its own
    steps += [lambda v, i=i: v.allow_issuer(i) for i in config["issuers"]]  # type: ignore[misc]  # as above
    steps += [lambda v, a=a: v.allow_audience(a) for a in config["audiences"]]  # type: ignore[misc]  # as above
    steps += [lambda v, t=t: v.allow_type(t) for t in config["types"]]  # type: ignore[misc]  # as above
    steps += [
        lambda v, n=n, j=JSON[j]: v.require_claim(n, j)  # type: ignore[misc]  # as above
        for n, j in config["claims"].items()
    ]
    if config["subject"] is not None:
        steps.append(lambda v: v.require_subject(config["subject"]))
    if config["non_expiring"]:
        steps.append(lambda v: v.allow_non_expiring())
    for name in ("max_lifetime", "max_age", "leeway"):
        if config[name] is not None:
            steps.append(lambda v, name=name: getattr(v, name)(config[name]))  # type: ignore[misc]  # as above
    rng = random.Random(seed)
    rng.shuffle(steps)
    validator = Jwt.with_key(KEYS[first])
    if config["set"] is not None:
        validator = Jwt.key_set(config["set"], HS).add_key(KEYS[first])
    # repeating the calls must have no effect
    for step in steps + steps[: rng.randrange(2) * len(steps)]:
        validator = step(validator)
    return validator


@pytest.mark.slow
@settings(deadline=None)
@given(CONFIG, CONFIG)
def test_different_configurations_have_different_signatures(
    one: dict[str, Any], two: dict[str, Any]
) -> None:
    assert (build(one).signature == build(two).signature) == (one == two)


@pytest.mark.slow
@settings(deadline=None)
@given(CONFIG, st.integers(), st.integers())
def test_signature_is_independent_of_call_order(config: dict[str, Any], one: int, two: int) -> None:
    assert build(config, one).signature == build(config, two).signature


@pytest.mark.slow
@settings(deadline=None)
@given(CONFIG, CONFIG, st.data())
def test_changing_one_setting_changes_signature(
    one: dict[str, Any], two: dict[str, Any], data: st.DataObject
) -> None:
    """Random pairs rarely differ in only one setting."""
    part = data.draw(st.sampled_from(sorted(one)))
    changed = {**one, part: two[part]}
    assert (build(one).signature == build(changed).signature) == (one[part] == two[part])


COLLIDING: dict[str, tuple[Jwt, Jwt]] = {
    "one issuer with a comma, and two": (
        PLAIN.allow_issuer("a,b"),
        PLAIN.allow_issuer("a").allow_issuer("b"),
    ),
    "an empty issuer, and none": (PLAIN.allow_issuer(""), PLAIN),
    "an empty subject, and none": (PLAIN.require_subject(""), PLAIN),
    "a lifetime of 0, and none": (PLAIN.max_lifetime(0), PLAIN),
    "an age of 0, and none": (PLAIN.max_age(0), PLAIN),
    "a lifetime, and an age": (PLAIN.max_lifetime(5), PLAIN.max_age(5)),
    "an issuer, and an audience": (PLAIN.allow_issuer("a"), PLAIN.allow_audience("a")),
    "an audience, and a type": (PLAIN.allow_audience("a"), PLAIN.allow_type("a")),
    "an audience, and a subject": (PLAIN.allow_audience("a"), PLAIN.require_subject("a")),
    "a shifted boundary between claim name and value": (
        PLAIN.require_claim("a", 11),
        PLAIN.require_claim("a1", 1),
    ),
    "two claims, and one": (
        PLAIN.require_claim("a", 1).require_claim("b", 2),
        PLAIN.require_claim("a", {"1b": 2}),
    ),
    "1 and 1.0": (PLAIN.require_claim("a", 1), PLAIN.require_claim("a", 1.0)),
    "1 and true": (PLAIN.require_claim("a", 1), PLAIN.require_claim("a", True)),
    "null and no claim": (PLAIN.require_claim("a", None), PLAIN),
    "a fraction of a second": (PLAIN.max_age(1.5), PLAIN.max_age(1)),
    "a set, and its keys": (Jwt.key_set("a", HS), PLAIN),
    "a set, and a set of another name": (Jwt.key_set("a", HS), Jwt.key_set("b", HS)),
    "a key with and without a kid": (PLAIN, Jwt.with_key(Hs256(HS.reveal(), kid="a"))),
    "32 bytes as a secret, and as a public key": (
        Jwt.with_key(KEYS["hs of ed"]),
        Jwt.with_key(KEYS["ed"]),
    ),
}


@pytest.mark.parametrize("name", COLLIDING)
def test_similar_configurations_have_different_signatures(name: str) -> None:
    one, two = COLLIDING[name]
    assert one.signature != two.signature


def test_signatures_are_pinned() -> None:
    """Signatures enter group ids, which identify stored logs."""
    full = (
        Jwt.key_set("issuers", HS)
        .add_key(ES.verifying_key())
        .allow_issuer("i")
        .allow_audience("a")
        .allow_type("t")
        .require_subject("s")
        .require_claim("c", {"b": [1, None], "a": 0.5})
        .allow_non_expiring()
        .max_lifetime(1.5)
        .max_age(60)
        .leeway(2)
    )
    assert PLAIN.signature.hex() == PINNED[0]
    assert full.signature.hex() == PINNED[1]


PINNED = (
    "525d753924d7aaeb09a989362027a19a490056bee2ceef0d5dca0366be9422c3",
    "78f1fb1eb727d8cbd4f0969ca4362deb3e2b53c63cc8ef8f1b06f9168afd738e",
)
