"""What members of a group agree on: its parameters, and the id that is made of them."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any, Final, Literal, Self

import msgspec

from mosaik._util.validation import Seconds, did_you_mean, seconds
from mosaik.consensus.parameters import Parameters
from mosaik.errors import ConfigError
from mosaik.groups.key import GroupKey
from mosaik.primitives.ids import Digest
from mosaik.primitives.peer import PeerEntry
from mosaik.tickets.expiration import Expiration
from mosaik.tickets.validator import TicketValidator, signature_of, valid_until

__all__ = [
    "ConsensusConfig",
    "ConsensusConfigBuilder",
    "GroupConfig",
    "LeadershipPreference",
    "Normal",
    "Observer",
    "Reluctant",
    "Seconds",
]

_GROUP_ID: Final = b"mosaik group id 2"
_FAMILY: Final = b"mosaik group family 1"
_FAMILY_SIZE: Final = 8
_IN_GROUP_ID: Final = (
    "heartbeat_interval",
    "heartbeat_jitter",
    "max_missed_heartbeats",
    "election_timeout",
    "election_timeout_jitter",
    "bootstrap_delay",
    "forward_timeout",
    "query_timeout",
)


def _require_int(name: str, value: object, least: int, most: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int):
        raise ConfigError(f"{name} is a whole number, not {value!r}")
    if not least <= value <= most:
        raise ConfigError(f"{name} is {value}; it must be from {least} to {most}")
    return value


def _format_component(value: float | str) -> str:
    # Rounded, so that 0.1 + 0.2 and timedelta(seconds=0.3) name the same group.
    return f"{round(value, 6)!r} s" if isinstance(value, float) else str(value)


class Normal(msgspec.Struct, frozen=True):
    """May lead like anybody else."""


class Reluctant(msgspec.Struct, frozen=True):
    """May lead, but waits ``factor`` times as long before it stands for election.

    Raises:
        ConfigError: the factor is not a whole number of at least 1.
    """

    factor: int = 3

    def __post_init__(self) -> None:
        _require_int("Reluctant.factor", self.factor, 1, 1000)


class Observer(msgspec.Struct, frozen=True):
    """Never a voter and never leads; it applies, asks and forwards commands like anybody else."""


#: How gladly a node leads. Its own matter: members of one group may differ in it.
LeadershipPreference = Normal | Reluctant | Observer

#: As a file of settings writes them.
_PREFERENCES: Final[Mapping[str, LeadershipPreference]] = {
    "normal": Normal(),
    "reluctant": Reluctant(),
    "observer": Observer(),
}


def _preference(value: object) -> LeadershipPreference:
    if value is None:
        return Normal()
    if isinstance(value, Normal | Reluctant | Observer):
        return value
    raise ConfigError(f"leadership is Normal(), Reluctant(n) or Observer(), not {value!r}")


@dataclass(frozen=True, init=False, slots=True)
class ConsensusConfig:
    """The parameters of a group's consensus.

    The first eight are part of the group id, so every member must use the same values. ``max_voters`` and
    ``on_state_loss`` are recorded in the log at bootstrap, and every member follows the log. The others
    may differ between nodes. Times are kept as seconds.

    Attributes:
        heartbeat_interval: how often a leader speaks when it has nothing to say, and how often the
            two ends of a bond make sure of each other.
        heartbeat_jitter: at most this is taken off each bond heartbeat's interval, at random.
        max_missed_heartbeats: a bond is dead after so many silent intervals.
        election_timeout: the shortest silence after which a voter stands for election.
        election_timeout_jitter: at most this is added to it, at random.
        bootstrap_delay: how long a node without history listens before it proposes one.
        forward_timeout: how long commands are held while no leader accepts them, and how long the leader
            may take to answer.
        query_timeout: how long a strong query may take.
        bootstrap_expect: how many nodes must meet before the group bootstraps; nodes without a log go by
            the largest value among them. None means 1, except that a node which has reached none of its
            bootstrap addresses does not bootstrap alone.
        max_voters: at most so many members vote; the rest learn.
        dead_voter_timeout: while this node leads, it replaces a voter that is silent for so long.
        on_state_loss: what a group on memory storage does when a majority forgot: ``"block"``
            refuses writes until somebody decides; ``"reset"`` starts a new history, as a cache may.
        leadership: how gladly this node leads.
    """

    heartbeat_interval: float
    heartbeat_jitter: float
    max_missed_heartbeats: int
    election_timeout: float
    election_timeout_jitter: float
    bootstrap_delay: float
    forward_timeout: float
    query_timeout: float
    bootstrap_expect: int | None
    max_voters: int
    dead_voter_timeout: float
    on_state_loss: Literal["block", "reset"]
    leadership: LeadershipPreference

    def __init__(
        self,
        *,
        heartbeat_interval: Seconds = 0.5,
        heartbeat_jitter: Seconds | None = None,
        max_missed_heartbeats: int = 10,
        election_timeout: Seconds = 2.0,
        election_timeout_jitter: Seconds = 0.5,
        bootstrap_delay: Seconds = 3.0,
        forward_timeout: Seconds = 2.0,
        query_timeout: Seconds = 2.0,
        bootstrap_expect: int | None = None,
        max_voters: int = 5,
        dead_voter_timeout: Seconds = 60.0,
        on_state_loss: Literal["block", "reset"] = "block",
        leadership: LeadershipPreference | None = None,
    ) -> None:
        """Every default is that of the table in ``docs/reference/groups.md``.

        Args:
            heartbeat_jitter: when not given, 0.15 s, or less with short heartbeats.

        Raises:
            ConfigError: a value is out of range, or two contradict each other; names them.
        """
        interval = seconds("heartbeat_interval", heartbeat_interval, least=0.001)
        jitter = min(0.15, 0.3 * interval) if heartbeat_jitter is None else heartbeat_jitter
        values: dict[str, Any] = {
            "heartbeat_interval": interval,
            "heartbeat_jitter": seconds("heartbeat_jitter", jitter),
            "max_missed_heartbeats": _require_int(
                "max_missed_heartbeats", max_missed_heartbeats, 1, 10**6
            ),
            "election_timeout": seconds("election_timeout", election_timeout, least=0.001),
            "election_timeout_jitter": seconds("election_timeout_jitter", election_timeout_jitter),
            "bootstrap_delay": seconds("bootstrap_delay", bootstrap_delay),
            "forward_timeout": seconds("forward_timeout", forward_timeout, least=0.001),
            "query_timeout": seconds("query_timeout", query_timeout, least=0.001),
            "bootstrap_expect": bootstrap_expect,
            "max_voters": _require_int("max_voters", max_voters, 1, 1000),
            "dead_voter_timeout": seconds("dead_voter_timeout", dead_voter_timeout, least=0.001),
            "on_state_loss": on_state_loss,
            "leadership": _preference(leadership),
        }
        for name, value in values.items():
            object.__setattr__(self, name, value)
        self._validate()

    def _validate(self) -> None:
        if self.heartbeat_jitter >= self.heartbeat_interval:
            raise ConfigError(
                f"heartbeat_jitter ({self.heartbeat_jitter} s) must be shorter than "
                f"heartbeat_interval ({self.heartbeat_interval} s), which it shortens"
            )
        if self.election_timeout <= self.heartbeat_interval:
            raise ConfigError(
                f"election_timeout ({self.election_timeout} s) must be longer than "
                f"heartbeat_interval ({self.heartbeat_interval} s), or voters depose every leader"
            )
        if self.dead_voter_timeout <= self.election_timeout:
            raise ConfigError(
                f"dead_voter_timeout ({self.dead_voter_timeout} s) must be longer than "
                f"election_timeout ({self.election_timeout} s)"
            )
        expect = self.bootstrap_expect
        if (
            expect is not None
            and _require_int("bootstrap_expect", expect, 1, 1000) > self.max_voters
        ):
            raise ConfigError(
                f"bootstrap_expect ({self.bootstrap_expect}) may not exceed max_voters "
                f"({self.max_voters}): every founder votes"
            )
        if self.on_state_loss not in ("block", "reset"):
            raise ConfigError(f'on_state_loss is "block" or "reset", not {self.on_state_loss!r}')

    @classmethod
    def default(cls) -> Self:
        """The configuration in which every setting has its default."""
        return cls()

    @staticmethod
    def builder() -> ConsensusConfigBuilder:
        """A builder that starts from the defaults."""
        return ConsensusConfigBuilder()

    @classmethod
    def from_mapping(cls, settings: Mapping[str, Any]) -> Self:
        """The configuration that these settings name; the rest keeps its default.

        Raises:
            ConfigError: a name is unknown (the nearest right one is named) or a value out of range.
        """
        known = [field.name for field in fields(cls)]
        for name in settings:
            if name not in known:
                hint = did_you_mean(name, known)
                raise ConfigError(f"there is no consensus setting {name!r}; {hint}")
        leadership = settings.get("leadership")
        if isinstance(leadership, str):
            if leadership not in _PREFERENCES:
                hint = did_you_mean(leadership, _PREFERENCES)
                raise ConfigError(f"there is no leadership preference {leadership!r}; {hint}")
            settings = {**settings, "leadership": _PREFERENCES[leadership]}
        return cls(**settings)

    def with_leadership(self, preference: LeadershipPreference) -> Self:
        """This configuration with another preference; the group's id stays the same."""
        settings: dict[str, Any] = {f.name: getattr(self, f.name) for f in fields(self)}
        settings["leadership"] = preference
        return type(self)(**settings)

    def deprioritize_leadership(self) -> Self:
        """This configuration for a node that would rather not lead.

        Its election timeout and its bootstrap delay are three times as long. The group id stays the same.
        """
        return self.with_leadership(Reluctant())

    def deprioritize_leadership_by(self, factor: int) -> Self:
        """The same with timers ``factor`` times as long.

        Raises:
            ConfigError: the factor is not a whole number of at least 1.
        """
        return self.with_leadership(Reluctant(factor))

    @property
    def components(self) -> dict[str, str]:
        """The eight parameters that are part of the group id, as text, in a fixed order."""
        return {name: _format_component(getattr(self, name)) for name in _IN_GROUP_ID}

    def parameters(self, group: bytes, *, volatile: bool) -> Parameters:
        """What the consensus core is told."""
        preference = self.leadership
        return Parameters(
            group=group,
            heartbeat_interval=self.heartbeat_interval,
            election_timeout=self.election_timeout,
            election_timeout_jitter=self.election_timeout_jitter,
            bootstrap_delay=self.bootstrap_delay,
            bootstrap_expect=self.bootstrap_expect or 1,
            max_voters=self.max_voters,
            dead_voter_timeout=self.dead_voter_timeout,
            reluctance=preference.factor if isinstance(preference, Reluctant) else 1,
            observer=isinstance(preference, Observer),
            volatile=volatile,
            reset_on_state_loss=self.on_state_loss == "reset",
            # A follower verifies a message at once: this much takes it one or two milliseconds.
            message_bytes=32 * 1024,
        )


@dataclass(frozen=True, slots=True)
class ConsensusConfigBuilder:
    """Builds a `ConsensusConfig` one setting at a time. Get one from `ConsensusConfig.builder`.

    A builder is immutable: each setter returns a new builder. Durations are seconds or a ``timedelta``.
    Values are checked by `build`, so the order of the setters does not matter.
    """

    _settings: tuple[tuple[str, object], ...] = ()

    def _with(self, name: str, value: object) -> Self:
        return type(self)(tuple(sorted({**dict(self._settings), name: value}.items())))

    def with_heartbeat_interval(self, value: Seconds) -> Self:
        """Sets the interval between heartbeats. Default: 0.5 s."""
        return self._with("heartbeat_interval", value)

    def with_heartbeat_jitter(self, value: Seconds) -> Self:
        """Sets the most that is taken off a bond's heartbeat interval at random. Default: 0.15 s."""
        return self._with("heartbeat_jitter", value)

    def with_max_missed_heartbeats(self, value: int) -> Self:
        """Sets the number of silent intervals that end a bond. Default: 10."""
        return self._with("max_missed_heartbeats", value)

    def with_election_timeout(self, value: Seconds) -> Self:
        """Sets the silence after which a voter campaigns. Default: 2 s."""
        return self._with("election_timeout", value)

    def with_election_timeout_jitter(self, value: Seconds) -> Self:
        """Sets the most that is added to the election timeout at random. Default: 0.5 s."""
        return self._with("election_timeout_jitter", value)

    def with_bootstrap_delay(self, value: Seconds) -> Self:
        """Sets how long a node without a log looks for peers before it bootstraps. Default: 3 s."""
        return self._with("bootstrap_delay", value)

    def with_forward_timeout(self, value: Seconds) -> Self:
        """Sets how long a command waits for a silent leader. Default: 2 s."""
        return self._with("forward_timeout", value)

    def with_query_timeout(self, value: Seconds) -> Self:
        """Sets how long a strong query may take. Default: 2 s."""
        return self._with("query_timeout", value)

    def with_bootstrap_expect(self, value: int) -> Self:
        """Sets the number of nodes that must meet before the group bootstraps."""
        return self._with("bootstrap_expect", value)

    def with_max_voters(self, value: int) -> Self:
        """Sets the largest number of voters. Default: 5."""
        return self._with("max_voters", value)

    def with_dead_voter_timeout(self, value: Seconds) -> Self:
        """Sets the silence after which a learner replaces a voter. Default: 60 s."""
        return self._with("dead_voter_timeout", value)

    def with_on_state_loss(self, value: Literal["block", "reset"]) -> Self:
        """Sets what a volatile group does when a majority lost its state. Default: ``"block"``."""
        return self._with("on_state_loss", value)

    def build(self) -> ConsensusConfig:
        """The configuration with these settings, and defaults for the others.

        Raises:
            ConfigError: a value is out of range, or two values contradict each other.
        """
        return ConsensusConfig.from_mapping(dict(self._settings))


def _require_digest(what: str, value: object) -> None:
    if not isinstance(value, Digest):
        raise ConfigError(f"{what} has to be a Digest, such as Digest('orders 1'), not {value!r}")


class GroupConfig:
    """A group's identity: its id and the named parts that the id is made of.

    The id begins with the first 24 bytes of ``BLAKE3(tag, fingerprint of the key, then for each part: its
    name and its value, each preceded by its length as four big-endian bytes)``. The parts are, in this
    order: the first eight parameters of `ConsensusConfig` (durations in seconds, rounded to microseconds),
    ``machine``, and ``ticket.0``, ``ticket.1``, … for the validators in the order of `require_ticket`.

    The id ends with the *family*: the first 8 bytes of ``BLAKE3(tag, fingerprint of the key, machine)``. By
    it a node finds the peers that run its machine under its key with other parameters or validators.

    Attributes:
        group_id: the id.
        family: the last 8 bytes of the id.
        key: the group key.
        consensus: the parameters.
        auth: the ticket validators, in order.
        parts: what the id is made of besides the key.

    Raises:
        ConfigError: the machine's signature, or a validator's, is no `Digest`.
    """

    __slots__ = ("auth", "components", "consensus", "family", "group_id", "key")

    def __init__(
        self,
        key: GroupKey,
        consensus: ConsensusConfig,
        machine: Digest,
        auth: Sequence[TicketValidator] = (),
    ) -> None:
        self.key = key
        self.consensus = consensus
        self.auth = tuple(auth)
        _require_digest("the machine's signature()", machine)
        tickets = {f"ticket.{n}": signature_of(v).hex() for n, v in enumerate(self.auth)}
        self.components: Mapping[str, str] = {
            **consensus.components,
            "machine": machine.hex(),
            **tickets,
        }
        written = [text.encode() for part in self.components.items() for text in part]
        lengths = [len(text).to_bytes(4, "big") for text in written]
        framed = [piece for pair in zip(lengths, written, strict=True) for piece in pair]
        self.family = Digest.hash(_FAMILY, key.fingerprint, machine)[:_FAMILY_SIZE]
        whole = Digest.hash(_GROUP_ID, key.fingerprint, *framed)
        self.group_id = Digest.from_bytes(whole[:-_FAMILY_SIZE] + self.family)

    def authorize_peer(self, entry: PeerEntry, now: float) -> Expiration:
        """Until when a peer's entry carries, for each validator, a ticket that it accepts.

        Args:
            now: the node's wall clock, in seconds since 1970.

        Raises:
            InvalidTicket: it does not; ``retry_at`` says when that may change without a change of the
                entry.
        """
        return valid_until(self.auth, entry, now)

    def __str__(self) -> str:
        return f"group {self.group_id.short}"

    def __repr__(self) -> str:
        return f"GroupConfig({self.group_id.short})"
