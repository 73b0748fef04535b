"""`Returned`: encodes and decodes a machine's results, events and rejections under one schema."""

import inspect
from collections.abc import Callable, Iterable
from functools import cached_property, partial
from typing import Any, Final, Literal, get_args

from mosaik.encoding.annotations import (
    annotations_within,
    bare_type,
    class_in,
    union_members,
)
from mosaik.encoding.size import MAX_BUILT_BYTES
from mosaik.encoding.text_classes import text_classes_of
from mosaik.encoding.wire_type import any_of, validated_class
from mosaik.errors import AdditionNotInForce, CodecError, ConfigError, FrameTooLarge
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.machines.machine.declarations.listed import spell_annotation
from mosaik.machines.machine.returned.classes import Gaps, ReturnedClasses, described_fields
from mosaik.machines.machine.returned.codec import ReturnedCodec
from mosaik.machines.schema.model import ANY, NAMED, Container, Role, Type, tag_of
from mosaik.primitives.entry import MAX_ENTRY_SIZE
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.primitives.pack import Pack
from mosaik.state_machine.values.classes import declared_by
from mosaik.state_machine.values.copying import copy_value
from mosaik.state_machine.values.shapes import ATOMS
from mosaik.state_machine.values.unknown import Unknown, replace_unknown_literals


class Returned:
    """The codecs for a machine's results, events and `Rejected` exceptions under one schema from the log.

    They are built on first use, because replaying a log may pass through many specs.

    See `ReturnedCodec` for `as_plain`.
    """

    def __init__(
        self,
        definition: Definition,
        spec: MachineSpec,
        as_plain: Callable[[str], bool] = lambda _: False,
    ) -> None:
        self._as_plain: Final = as_plain
        self._definition: Final = definition
        self._spec: Final = spec

    @cached_property
    def _gaps(self) -> Gaps:
        return Gaps(self._definition, self._spec)

    def _codec(
        self, writable: set[str], advise: Callable[[Any], str], limit: int = MAX_ENTRY_SIZE
    ) -> ReturnedCodec:
        classes = ReturnedClasses(self._gaps, writable, advise)
        return ReturnedCodec(self._definition, self._gaps, classes, self._as_plain, limit)

    def _tags_within(self, of: Type) -> set[str]:
        return set(map(tag_of, self._definition.description.reachable([of]))) - {""}

    # -- results and rejections ---------------------------------------------------------------------

    @cached_property
    def codec(self) -> ReturnedCodec:
        """The codec that decodes every result, and encodes the results of queries."""
        writable = self._definition.description.tags_with(NAMED)
        return self._codec(writable, _advise_annotation, MAX_BUILT_BYTES)

    @cached_property
    def logged(self) -> ReturnedCodec:
        """The codec that encodes the results of commands. It refuses classes that only queries use."""
        writable = self._definition.description.tags_with(Role.STORED | Role.RETURNED)
        return self._codec(writable, _advise_annotation)

    def read_result(self, encoded: bytes, call: object) -> Any:
        """Decode the result or the rejection of a call, or raise `CodecError`."""
        result, definition = self.codec.read(encoded), self._definition
        if not self._gaps.may_convert or isinstance(result, BaseException):
            return result
        handler = definition.commands.get(type(call)) or definition.queries.get(type(call))
        described = handler and definition.description.calls.get(handler.method.name)
        return self._gaps.converted(result, described.result if described else (ANY,))

    @cached_property
    def unreadable(self) -> dict[type, str]:
        """Maps each command whose result this code cannot read under the log's schema to the reason."""
        problems = self._problems_of_calls(self._unreadable_classes)
        if problems:  # An import then sends its rows one by one, and each is judged by its class.
            problems[Pack] = min(problems.values())
        return problems

    @cached_property
    def _unreadable_classes(self) -> dict[str, str]:
        gaps = self._gaps
        return {tag: it for cls, tag in gaps.tags.items() if (it := gaps.describe_unreadable(cls))}

    @cached_property
    def awaiting_retirement(self) -> dict[type, str]:
        """Maps each command that must wait for an upgrade to the `Retired` field in its result.

        This code no longer writes the field, but the log's schema still has it, so other members would miss
        it.
        """
        return self._problems_of_calls(self._retiring)

    @cached_property
    def _retiring(self) -> dict[str, str]:
        """By class name, a field that this code marks as `Retired`, but that the log's schema still has."""
        gaps = self._gaps
        return {
            tag: f"{cls.__name__}.{field.name}"
            for cls, tag in gaps.tags.items()
            for field in described_fields(cls)
            if gaps.is_retired(field) and gaps.is_in_force(cls, field)
        }

    def _problems_of_calls(self, by_tag: dict[str, str]) -> dict[type, str]:
        """Map each command whose result may contain a problematic class to the text of that problem.

        `by_tag` has the texts by the classes' names in the schema. Queries are skipped, because a member
        answers them with its own code.
        """
        definition, found = self._definition, dict[type, str]()
        for cls, handler in definition.commands.items() if by_tag else ():
            call = definition.description.calls.get(handler.method.name)
            if call and (tags := self._tags_within(call.result) & by_tag.keys()):
                found[cls] = by_tag[min(tags)]
        return found

    # -- events -------------------------------------------------------------------------------------

    @cached_property
    def _events(self) -> ReturnedCodec:
        definition = self._definition
        listed = {definition.tags[cls] for cls in declared_by(definition.events)}
        return self._codec(listed, self._advise_listing)

    @cached_property
    def _event_type(self) -> Type:
        """The union of the types in ``events=``, to which a decoded event is converted.

        It includes `str` and `dict`, which need no listing. So they are never converted to an enum or a
        `Table`.
        """
        return *self._definition.description.events, "str", Container("dict", ((ANY,), (ANY,)))

    @cached_property
    def listed_records(self) -> Any:
        """The union of `object` and the types in ``events=``, without those that are encoded as plain text.

        Those types, such as Pydantic's secrets, are left out because any `str` would match them.
        """
        members = (it for each in self._definition.events for it in union_members(each))
        return any_of([object, *(it for it in members if not text_classes_of(class_in(it)))])

    def _advise_listing(self, cls: Any) -> str:
        line = self._definition.line_listing("events", cls)
        return f"{cls.__name__} is not listed as an event; write `{line}`"

    def encode_event(self, key: str, value: object, check: Callable[[], None]) -> tuple[str, bytes]:
        """Return an event's key and encoded value, or raise `CodecError`.

        ``check`` enforces the time limit.
        """
        try:
            key = str.encode(key).decode()
        except (TypeError, ValueError) as error:
            raise CodecError(f"the key of an event must be text, not {key!r:.100}") from error
        if isinstance(value, BaseException):
            raise CodecError(f"the event {key!r:.100} is an exception; emit its text or a record")
        if type(value) not in ATOMS:
            # The copy has real containers in place of views.
            value = copy_value(value, check=check)
        if not (encoded := self._events.encode_within(value, check)):
            problem = self._events.find_problem(value, f"the event {key!r:.100}")
            if isinstance(problem, FrameTooLarge):
                raise FrameTooLarge(f"{problem}. Emit less, or spread it over several commands")
            raise problem
        return key, encoded

    def require_retirements(self, events: Iterable[tuple[str, bytes]]) -> None:
        """Raise `AdditionNotInForce` if an event omits a `Retired` field that the log's schema still has.

        Other members' code, or the previous release after a rollback, would need that field.
        """
        for key, encoded in events if self._retiring else ():
            if not self._without_retiring.encode(self.codec.read(encoded)):
                fields = ", ".join(self._retiring.values())
                raise AdditionNotInForce.of(
                    f"the event {key!r:.100} needs the retirement of {fields}"
                )

    @cached_property
    def _without_retiring(self) -> ReturnedCodec:
        return self._codec({*self._gaps.tags.values()} - self._retiring.keys(), _advise_annotation)

    def event_reader(self, of: Any) -> Callable[[bytes], Any]:
        """Return a function that decodes an event's value, and raises `CodecError` unless it has this type.

        Raises:
            ConfigError: The type has a class that the machine does not list.
            AdditionNotInForce: This code cannot read the instances of such a class.
        """
        definition = self._definition
        listed = {*declared_by(definition.events)}
        for cls in declared_by([of]):
            if not (derived := [each for each in listed if issubclass(each, cls)]):
                raise ConfigError(self._advise_listing(cls))
            for tag in {
                *map(definition.tags.__getitem__, derived)
            } & self._unreadable_classes.keys():
                problem = self._unreadable_classes[tag]
                raise AdditionNotInForce(f"this code cannot read the watch's events: {problem}")
        candidates = definition.events if of is Any else (of,)
        with_literals = [
            member
            for each in candidates
            for member in (union_members(bare_type(each)) if of is Any else (each,))
            if any(class_in(part) is Literal for _, part in annotations_within(member))
            if of is not Any or class_in(member) in listed
        ]
        return partial(self._read_event, of, tuple(_classes_of(of)), with_literals)

    def _read_event(
        self, of: Any, classes: tuple[type, ...], with_literals: list[Any], encoded: bytes
    ) -> Any:
        value = self._gaps.converted(self.codec.read(encoded), self._event_type)
        if not isinstance(value, (*classes, Unknown)):
            raise CodecError(
                f"it is a {type(value).__name__}, but the watch has type={spell_annotation(of)}. Watch fewer "
                "keys, or give it a union"
            )
        for each in with_literals:
            value = replace_unknown_literals(value, each, {})
        return value


def _advise_annotation(cls: Any) -> str:
    return (
        f"the class {cls.__qualname__} is not declared; name it in the annotation, in a union if "
        "there are several"
    )


def _classes_of(of: Any) -> list[type]:
    """Return the classes of which a value of this type is an instance."""
    classes: list[type] = []
    for member in map(bare_type, union_members(bare_type(of))):
        cls = class_in(member)
        if cls is Literal:
            classes += map(type, get_args(member))
        elif member is None:
            classes.append(type(None))
        elif cls is Any or not inspect.isclass(class_in(member)):
            classes.append(object)
        elif hasattr(cls, "__total__"):  # a `TypedDict`
            classes.append(dict)
        elif cls is float:
            classes += float, int
        else:
            generic = getattr(cls, "__pydantic_generic_metadata__", {}).get("origin")
            classes += text_classes_of(cls) or (generic or validated_class(cls) or cls,)
    return classes
