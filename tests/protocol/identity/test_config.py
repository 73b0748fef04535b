"""Consensus parameters, and the group id that is derived from them."""

from datetime import timedelta
from typing import Any

import pytest

from mosaik.errors import ConfigError, InvalidTicket
from mosaik.groups import ConsensusConfig, GroupConfig, GroupKey, Observer, Reluctant
from mosaik.machines import Counter, NoOp
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry, PeerVersion, SecretKey
from mosaik.tickets import Expiration, Ticket
from tests.protocol.identity.validator import Validator

KEY = GroupKey.from_secret("secret")
MACHINE = Counter().signature()


def group_id(config: ConsensusConfig | None = None, *auth: Any) -> Digest:
    return GroupConfig(KEY, config or ConsensusConfig(), MACHINE, auth).group_id


def test_consensus_config_has_documented_defaults() -> None:
    config = ConsensusConfig()
    assert (config.heartbeat_interval, config.heartbeat_jitter) == (0.5, 0.15)
    assert config.max_missed_heartbeats == 10
    assert (config.election_timeout, config.election_timeout_jitter) == (2.0, 0.5)
    assert config.bootstrap_delay == 3.0
    assert (config.forward_timeout, config.query_timeout) == (2.0, 2.0)
    assert (config.bootstrap_expect, config.max_voters) == (None, 5)
    assert config.dead_voter_timeout == 60.0
    assert config.on_state_loss == "block"


def test_durations_in_seconds_and_timedeltas_are_equivalent() -> None:
    assert ConsensusConfig(election_timeout=timedelta(seconds=3)) == ConsensusConfig(
        election_timeout=3
    )
    # Floating-point error must not change the group id.
    assert group_id(ConsensusConfig(heartbeat_interval=0.1 + 0.2)) == group_id(
        ConsensusConfig(heartbeat_interval=timedelta(milliseconds=300))
    )


@pytest.mark.parametrize(
    "change",
    [
        {"heartbeat_interval": 0.4},
        {"heartbeat_jitter": 0.1},
        {"max_missed_heartbeats": 9},
        {"election_timeout": 3},
        {"election_timeout_jitter": 0.4},
        {"bootstrap_delay": 2},
        {"forward_timeout": 3},
        {"query_timeout": 3},
    ],
)
def test_each_of_eight_parameters_changes_id_but_not_family(change: dict[str, Any]) -> None:
    changed = group_id(ConsensusConfig(**change))
    assert changed.short != group_id().short
    assert changed.endswith(GroupConfig(KEY, ConsensusConfig(), MACHINE).family)


@pytest.mark.parametrize(
    "change",
    [
        {"bootstrap_expect": 3},
        {"max_voters": 3},
        {"dead_voter_timeout": 30},
        {"on_state_loss": "reset"},
    ],
)
def test_other_settings_do_not_change_id(change: dict[str, Any]) -> None:
    assert group_id(ConsensusConfig(**change)) == group_id()


def test_leadership_preference_does_not_change_id() -> None:
    config = ConsensusConfig()
    assert config.deprioritize_leadership().leadership == Reluctant(3)
    assert config.deprioritize_leadership_by(7).leadership == Reluctant(7)
    for other in (config.deprioritize_leadership(), config.with_leadership(Observer())):
        assert group_id(other) == group_id(config)
        assert other != config
    assert (
        config.deprioritize_leadership_by(7).parameters(bytes(32), volatile=False).reluctance == 7
    )
    assert config.with_leadership(Observer()).parameters(bytes(32), volatile=False).observer


def test_key_machine_and_validators_change_id() -> None:
    v, w = Validator(b"v"), Validator(b"w")
    ids = {
        group_id(),
        GroupConfig(GroupKey.generate(), ConsensusConfig(), MACHINE).group_id,
        GroupConfig(KEY, ConsensusConfig(), NoOp().signature()).group_id,
        group_id(None, v),
        group_id(None, v, w),
        group_id(None, w, v),
        group_id(None, v, v),
    }
    assert len(ids) == 7


def test_group_id_matches_documented_derivation() -> None:
    """Recompute the id from its specification. A difference would change every group's id."""
    config = GroupConfig(KEY, ConsensusConfig(), MACHINE, [Validator(b"v")])
    written = b""
    for name, value in config.components.items():
        for text in (name.encode(), value.encode()):
            written += len(text).to_bytes(4, "big") + text
    assert list(config.components)[-2:] == ["machine", "ticket.0"]
    assert config.components["election_timeout"] == "2.0 s"
    whole = Digest.hash(b"mosaik group id 2", KEY.fingerprint, written)
    family = Digest.hash(b"mosaik group family 1", KEY.fingerprint, MACHINE)
    assert config.group_id == whole[:24] + family[:8]
    # Also pin the value, because stored logs are keyed by it.
    assert group_id().hex() == PINNED


PINNED = "d4747a652fe179ff28038968afd6bf4cd31317de5ccac2d94be4901ef8394eff"


@pytest.mark.parametrize(
    ("wrong", "named"),
    [
        ({"heartbeat_interval": 0}, "heartbeat_interval"),
        ({"heartbeat_interval": -1}, "heartbeat_interval"),
        ({"heartbeat_interval": float("nan")}, "heartbeat_interval"),
        ({"heartbeat_interval": "1"}, "heartbeat_interval"),
        ({"heartbeat_jitter": 0.6}, "heartbeat_jitter"),
        ({"election_timeout": 0.5}, "election_timeout"),
        ({"max_missed_heartbeats": 0}, "max_missed_heartbeats"),
        ({"bootstrap_expect": 0}, "bootstrap_expect"),
        ({"bootstrap_expect": 6}, "max_voters"),
        ({"max_voters": 2.5}, "max_voters"),
        ({"max_voters": True}, "max_voters"),
        ({"dead_voter_timeout": 1}, "dead_voter_timeout"),
        ({"on_state_loss": "cry"}, "on_state_loss"),
        ({"leadership": "first"}, "leadership"),
    ],
)
def test_invalid_value_is_refused_with_parameter_name(wrong: dict[str, Any], named: str) -> None:
    with pytest.raises(ConfigError, match=named):
        ConsensusConfig(**wrong)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("heartbeat_interval", timedelta(milliseconds=100)),
        ("heartbeat_jitter", 0.1),
        ("max_missed_heartbeats", 9),
        ("election_timeout", timedelta(seconds=3)),
        ("election_timeout_jitter", 0.4),
        ("bootstrap_delay", 2),
        ("forward_timeout", 3),
        ("query_timeout", timedelta(seconds=4)),
        ("bootstrap_expect", 3),
        ("max_voters", 3),
        ("dead_voter_timeout", 30),
        ("on_state_loss", "reset"),
    ],
)
def test_builder_setter_changes_one_setting_and_not_the_builder(name: str, value: Any) -> None:
    builder = ConsensusConfig.builder()
    built = getattr(builder, f"with_{name}")(value).build()
    assert built == ConsensusConfig(**{name: value}) != ConsensusConfig.default()
    assert builder.build() == ConsensusConfig.default() == ConsensusConfig()


def test_builder_checks_values_at_build_in_any_order() -> None:
    slow = ConsensusConfig.builder().with_heartbeat_interval(5)
    with pytest.raises(ConfigError, match="election_timeout"):
        slow.build()
    assert slow.with_election_timeout(1).with_election_timeout(20).build().election_timeout == 20
    other_order = ConsensusConfig.builder().with_election_timeout(20).with_heartbeat_interval(5)
    assert other_order == slow.with_election_timeout(20)


def test_from_mapping_parses_settings_and_suggests_names() -> None:
    config = ConsensusConfig.from_mapping({"heartbeat_interval": 0.2, "leadership": "observer"})
    assert config == ConsensusConfig(heartbeat_interval=0.2, leadership=Observer())
    with pytest.raises(ConfigError, match="heartbeat_interval"):
        ConsensusConfig.from_mapping({"hartbeat_interval": 0.2})
    with pytest.raises(ConfigError, match="reluctant"):
        ConsensusConfig.from_mapping({"leadership": "reluctent"})


def test_reluctance_factor_below_one_is_refused() -> None:
    with pytest.raises(ConfigError):
        ConsensusConfig().deprioritize_leadership_by(0)


def test_authorize_peer_requires_ticket_for_every_validator() -> None:
    def entry(*tickets: tuple[Digest, bytes]) -> PeerEntry:
        return PeerEntry(
            network=Digest("n"),
            version=PeerVersion(1, 1),
            peer=SecretKey.generate().peer,
            tickets=tuple(Ticket(kind, data) for kind, data in tickets),
        )

    a, b, now = Digest("a"), Digest("b"), 1_800_000_000.0
    auth = [Validator(b"v", a, seconds=60), Validator(b"w", b, seconds=30)]
    config = GroupConfig(KEY, ConsensusConfig(), MACHINE, auth)
    for good in (entry((a, b"v"), (b, b"w")), entry((a, b"x"), (a, b"v"), (b, b"w"))):
        assert config.authorize_peer(good, now) == Expiration.at(now + 30), "the earliest expiry"
    for bad in (entry((a, b"v")), entry((b, b"v"), (a, b"w")), entry()):
        with pytest.raises(InvalidTicket):
            config.authorize_peer(bad, now)
    with pytest.raises(InvalidTicket, match="not this one") as error:
        config.authorize_peer(entry((a, b"x"), (b, b"w")), now)
    assert error.value.retry_at == now + 5
    assert GroupConfig(KEY, ConsensusConfig(), MACHINE).authorize_peer(entry(), now).is_never
