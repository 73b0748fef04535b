"""`Machine`: a state machine that is written as a plain class with typed methods."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Any, ClassVar, Final, Self

from blake3 import blake3

from mosaik.errors import CodecError, ConfigError
from mosaik.machines.calls import Command, Query, describe_misuse
from mosaik.machines.declarations.annotations import remember_scope
from mosaik.machines.declarations.definition import Definition, declare_methods, is_mutable
from mosaik.machines.declarations.emitter import Emitter, is_event_chunk
from mosaik.machines.declarations.schedule import FireTimer, Schedule
from mosaik.machines.state_machine import ApplyContext, Hasher, Internals, StateMachine
from mosaik.machines.values.copying import copy_value
from mosaik.machines.values.shapes import ATOMS
from mosaik.primitives.ids import Digest

_SIGNATURE: Final = Digest("mosaik.Machine")


class Machine(StateMachine[Command[Any], Query[Any], Any]):
    """A state machine whose commands and queries are methods, and whose state is attributes.

    ```python
    class Seats(Machine, name="seats"):
        taken: dict[str, str] = {}

        @command
        def reserve(self, seat: str, who: str) -> int:
            if seat in self.taken:
                raise Rejected(f"{seat} is taken")
            self.taken[seat] = who
            return len(self.taken)
    ```

    On the class, `Seats.reserve("A1", "ann")` builds a command for `Group.execute`. On an instance, it
    is the plain method. Callers receive copies of results, never the machine's own objects.

    Every annotated attribute that is not `ClassVar` or `Final` is state. Each instance gets its own
    copy of the default, and `reset`, `snapshot` and `restore` cover it.
    A restore rebuilds it exactly. For state that cannot be
    declared, create it in `__init__` and override those three methods.

    The class statement takes two keywords, and a subclass inherits both:

    * `name` identifies the machine and is part of the group id. Only a base class may omit it.
    * `version` is the newest version that the class implements. It starts at 1.

    Raises:
        ConfigError: When the class is defined, if a declaration is invalid. When it is instantiated,
            if it has no name.
    """

    __name: ClassVar[str] = ""
    __version: ClassVar[int] = 1
    __definition: ClassVar[Definition]
    __context: ApplyContext | None = None
    __is_querying = False
    __has_shared = False
    __query_context: Callable[[], ApplyContext] | None = None
    __events: Emitter
    __timers: Schedule

    def __init_subclass__(
        cls, *, name: str | None = None, version: int | None = None, **options: Any
    ) -> None:
        super().__init_subclass__(**options)
        if name is not None:
            if type(name) is not str or not name:
                raise ConfigError(f"{cls.__name__}: name must be a non-empty string, not {name!r}")
            cls.__name = name
        if version is not None:
            if type(version) is not int or version < 1:
                raise ConfigError(
                    f"{cls.__name__}: version must be an integer from 1, not {version!r}"
                )
            cls.__version = version
        remember_scope(cls)
        declare_methods(cls, {each for each in dir(Machine) if not each.startswith("_")})
        bases = [each for each in cls.__mro__ if each not in Machine.__mro__]
        cls.__definition = Definition(cls, bases, cls.__version)
        if cls.restore is not Machine.restore:
            # It may keep references into the state, such as an index, which would bypass a guard.
            cls.__definition.state.guardable.clear()
        cls.__definition.require_no_later_fields()
        for base in cls.__bases__:
            if issubclass(base, Machine) and base.__name == cls.__name != "":
                cls.__definition.require_extension_of(base.__definition)

    def __new__(cls, *args: Any, **kwargs: Any) -> Self:
        # The state is created here, so that a subclass need not call `__init__`.
        if not cls.__name:
            raise ConfigError(
                f'{cls.__name__} has no name; declare it as `class {cls.__name__}(Machine, name="...")`'
            )
        self = super().__new__(cls)
        vars(self).update(
            _Machine__events=Emitter(), _Machine__timers=Schedule(), _Machine__has_shared=False
        )
        self.__definition.state.reset(vars(self))
        return self

    def __init__(self) -> None:
        """Take no arguments. A subclass may take its settings."""

    def __getstate__(self) -> dict[str, Any]:
        derived = [
            f"_Machine__{it}" for it in ("context", "is_querying", "query_context", "has_shared")
        ]
        return {name: value for name, value in vars(self).items() if name not in derived}

    if not TYPE_CHECKING:  # With `__setattr__`, type checkers would accept any assignment.

        def __setattr__(self, name: str, value: Any) -> None:
            attribute = self.__definition.state.attributes.get(name)
            if self.__is_querying and attribute is not None:
                raise ConfigError(
                    f"a query assigned {type(self).__name__}.{name}, which would change only this "
                    "replica; make the method a command"
                )
            if attribute is None:
                self.__set_undeclared(name, value)
            else:
                self.__dict__[name] = attribute.stored(value) if attribute.set_type else value

    def __set_undeclared(self, name: str, value: Any) -> None:  # pyright: ignore[reportUnusedFunction]  # see above
        cls = type(self)
        if cls.restore is not Machine.restore:
            is_lost = self.__context is not None and not hasattr(self, name)
        else:
            is_lost = self.__context is not None or is_mutable(value)
        if is_lost and not isinstance(getattr(cls, name, None), property):
            raise ConfigError(
                f"{cls.__name__}.{name} is not declared, so snapshots would omit it. Declare it in the "
                f"class body as `{name}: TYPE = DEFAULT`. If it is a setting, assign an immutable "
                "value in __init__"
            )
        object.__setattr__(self, name, value)

    @property
    def context(self) -> ApplyContext:
        """The log position, log time and machine version of the command that is being applied.

        A query gets the last applied position, and this node's estimate of the current log time. That
        advances in an idle group too, and is never before the time of an applied command.

        Raises:
            ConfigError: Neither a command nor a query is running.
        """
        if self.__context is None and self.__is_querying and self.__query_context is not None:
            vars(self)["_Machine__context"] = self.__query_context()
        return self.__context or self.__require_command("context")

    def __require_command(self, member: str) -> ApplyContext:
        if self.__is_querying and member != "context":
            raise ConfigError(
                f"a query called {type(self).__name__}.{member}, which would change only this "
                "replica; make the method a command"
            )
        if self.__context is None:
            raise ConfigError(
                f"{type(self).__name__}.{member} works only while a command is applied. In a test, "
                "run the command through mosaik.testing.MachineHarness"
            )
        return self.__context

    def schedule(self, command: Command[Any], *, after: float, key: str) -> None:
        """From a command, start a timer that runs another command later.

        Timers are part of the state. Each fires once and never early, in the order of due time and
        key. It is late while the group has no leader. If the calling command raises, no timer
        changes. If the timer's command raises, the timer has still fired. Its result is discarded.

        Args:
            command: A command of this machine, such as ``Jobs.expire(job)``. It is encoded at once,
                with its dicts and sets sorted.
            after: The delay in seconds of log time, up to 1e10. Zero or less means as soon as possible.
            key: The timer's name, of up to 1,024 characters. It replaces a timer with that key.

        Raises:
            CodecError: The command is not one of this machine.
            ConfigError: No command is being applied, an argument is invalid, or all timers together
                would exceed 128 MiB. Each takes 128 bytes besides its key and command.
        """
        context = self.__require_command("schedule()")
        if type(self).last_applied is not Machine.last_applied:
            raise ConfigError(
                "a machine that overrides last_applied would lose timers at a restart"
            )
        encoded = self.__definition.encode_scheduled(command, context.version)
        self.__timers.start(key, encoded, context.time_ms, after)

    def cancel(self, key: str) -> None:
        """From a command, remove the timer with this key if there is one. See `schedule`.

        Raises:
            ConfigError: No command is being applied.
        """
        self.__require_command("cancel()")
        self.__timers.stage(key, None)

    def emit(self, key: str, value: object = None) -> None:
        """Publish an event from a command. `mosaik.coordination.watch` delivers it.

        The machine keeps its newest 100,000 events, or 16 MiB of them, also in snapshots. The events
        of a command that raises are discarded. Overrides of `reset`, `snapshot` and `restore` must
        call the inherited methods, which cover the events and timers. If an event cannot be encoded or
        exceeds 18 MiB, its command still succeeds. The node logs that, and watchers get `Compacted`.

        Args:
            key: The key by which watchers select the event, such as ``"seats/A1"``.
            value: Any value that could be an argument of a command, or a container of such values. It is
                encoded at once.

        Raises:
            ConfigError: No command is being applied.
        """
        self.__require_command("emit()")
        self.__events.emit(key, value)

    @property
    def event_revision(self) -> int:
        """The revision of the newest event. A query may return it, for a watch to start from."""
        return self.__events.history.revision

    # -- the StateMachine interface -----------------------------------------------------------------

    @property
    def command_type(self) -> Any:
        return self.__definition.command_type

    @property
    def query_type(self) -> Any:
        return self.__definition.query_type

    @property
    def result_type(self) -> Any:
        """A tuple of all result types, and of the state's types, whose values a result may hold."""
        definition = self.__definition
        handlers = (*definition.commands.values(), *definition.queries.values())
        state = (each.of for each in definition.state.attributes.values())
        return _tuple_of(Any, *(each.method.result for each in handlers), *state)

    def signature(self) -> Digest:
        """Return the digest of the machine's name. Override it to add settings that affect commands."""
        return _SIGNATURE.derive(self.__name)

    @property
    def version(self) -> int:
        return self.__version

    def _mosaik_internals(self) -> Internals:
        definition = self.__definition
        cls = type(self)
        is_standard = cls.snapshot is Machine.snapshot and cls.state_digest is Machine.state_digest
        return Internals(
            definition.required_version,
            definition.schema,
            definition.result_type,
            definition.state.default_fingerprints,
            definition.describe_types,
            self.__events.history,
            schedule=self.__timers,
            state_layout=definition.state.layout,
            is_event_chunk=is_event_chunk,
            value_chunks=self.__value_chunks if is_standard else None,
            has_shared=lambda: is_standard and self.__has_shared,
            set_query_context=partial(vars(self).__setitem__, "_Machine__query_context"),
        )

    def apply(self, command: Command[Any], context: ApplyContext) -> Any:
        handler = self.__definition.commands.get(type(command))
        if handler is None:
            if not isinstance(command, FireTimer):
                raise CodecError(f"{command!r} is not a command of {type(self).__name__}")
            if (due := self.__timers.take(command, context.time_ms)) is not None:
                self.apply(self.__definition.command_codec.decode(due), context)
            return None
        values: Any = self.__dict__
        events, timers, state = self.__events, self.__timers, self.__definition.state
        values["_Machine__context"] = context
        try:
            result = handler.run(self, command)
            if type(result) not in ATOMS:
                result = copy_value(result)
            if events.pending:
                events.publish()
            if timers.staged:
                timers.commit()
        except BaseException:
            events.pending.clear()
            timers.discard()
            raise
        finally:
            values["_Machine__context"] = None
            if state.guardable:
                state.guard_large_dicts(values)
        return result

    def query(self, query: Query[Any]) -> Any:
        handler = self.__definition.queries.get(type(query))
        if handler is None:
            remedy = describe_misuse(query, Query) or (
                "build it from that class or, if the class was redefined, close the handle and open it again"
            )
            raise CodecError(f"{query!r} is not a query of {type(self).__name__}: {remedy}")
        # The round trip checks the arguments, and converts them as it does for a remote client.
        codec = self.__definition.query_codec
        try:
            decoded = codec.decode(codec.encode(query))
        except CodecError as error:
            reason = error.__cause__ or error
            raise CodecError(
                f"{query!r} is not a query of {type(self).__name__}: {reason}"
            ) from error
        vars(self)["_Machine__is_querying"] = True
        try:
            with self.__definition.state.keeping_keys(vars(self)):
                return copy_value(handler.run(self, decoded))
        finally:
            vars(self).update(_Machine__is_querying=False, _Machine__context=None)

    def reset(self) -> None:
        """Give every declared attribute its default, and discard the events and timers."""
        self.__definition.state.reset(vars(self))
        self.__events.history.clear()
        self.__timers.clear()

    def snapshot(self) -> Iterable[bytes]:
        """Capture the declared state, and return its chunks. An override may append further chunks."""
        on_shared = partial(vars(self).__setitem__, "_Machine__has_shared", True)
        chunks = self.__definition.state.snapshot(vars(self), lambda: self.__is_querying, on_shared)
        return chain(self.__timers.snapshot(), self.__events.snapshot(), chunks)

    def __value_chunks(self) -> Iterable[bytes]:
        chunks = self.__definition.state.value_chunks(vars(self), lambda: self.__is_querying)
        return chain(self.__timers.snapshot(), self.__events.snapshot(), chunks)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Replace the declared state. Given an iterator, it leaves any appended chunks in it."""
        remaining = self.__events.restore(self.__timers.restore(chunks))
        self.__definition.state.restore(vars(self), remaining)

    def state_digest(self) -> Hasher | None:
        """Return a hasher for the declared state, or None if the class overrides `snapshot`."""
        return blake3() if type(self).snapshot is Machine.snapshot else None


def _tuple_of(*types: Any) -> Any:
    return tuple.__class_getitem__(types)
