"""Rewrite encoded commands and queries for a receiver that runs an older or newer release.

Theory of operation
-------------------
For a client, the receiver is a member. For a member, it is the leader. For the leader, it is the newest
schema that the log has recorded. An `Adapter` removes each `Part` of a call that the receiver lacks if it has
its default, and reports any other such part.

An idempotency key comes with a hash of its command as a fingerprint, which the group compares with that of
the first use. Older code knows no added part, so the fingerprint is that of the command without the added
parts that have their default. Any sender or leader that knows that a part was added, and finds the part at
its default, recomputes the fingerprint without it. A part that is marked `Retired()` stays in the fingerprint
even after the code has deleted it, so its default is filled in before the fingerprint is computed.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from functools import cached_property, partial, reduce
from typing import Any, Final, NamedTuple

from mosaik.encoding.annotations import union_members
from mosaik.encoding.codec import Codec
from mosaik.encoding.wire_type import without_tags
from mosaik.errors import CodecError
from mosaik.machines.schema.calls.defaults import call_defaults
from mosaik.machines.schema.calls.editor import (
    Editor,
    Edits,
    Lacking,
    time_as_filled,
    time_as_given,
    with_fingerprint_times,
)
from mosaik.machines.schema.calls.retired import retired_defaults
from mosaik.machines.schema.calls.tags import unknown_tags, untagged_parts
from mosaik.machines.schema.calls.tree import Pairs, Part, RecordNode, Tree, Trees
from mosaik.primitives.call_names import name_in
from mosaik.primitives.pack import edit_calls
from mosaik.primitives.session_header import FINGERPRINT_SIZE, fingerprint_of, unwrap


class Calls(NamedTuple):
    """The commands or the queries that a `Machine` declares. ``kind`` is "command" or "query".

    A class tag is the name that identifies an argument's class in its encoding. These calls are encoded
    without the tags in ``untagged``. ``describe`` returns the schema of a machine version, given the tags to
    leave out.
    """

    machine: str
    kind: str
    union: Any
    describe: Callable[[int, frozenset[str | int]], Trees]
    untagged: frozenset[str | int] = frozenset()

    def tree(self, version: int) -> Tree:
        return self.of_kind(self.describe(version, self.untagged))

    def of_kind(self, trees: Trees) -> Tree:
        return trees.queries if self.kind == "query" else trees.commands

    def tagged_like(self, version: int, receiver: Trees) -> Calls:
        """Return these calls, set to omit each class's `__tag__` where the receiver's schema expects none.

        The tag is the name that identifies a class in the encoding; see the module `tags`.
        """
        if self.untagged:
            return self
        own = self.describe(version, self.untagged)
        tags = unknown_tags(own.commands, receiver.commands)
        if not (tags := tags | unknown_tags(own.queries, receiver.queries)):
            return self
        members = (without_tags(each, tags) for each in union_members(self.union))
        return self._replace(union=reduce(lambda one, other: one | other, members), untagged=tags)

    def default_flaw(self, version: int, path: str) -> str:
        """Return why a call cannot omit the argument or field at ``path``, or "" if it can.

        A path looks like ``put.order.note``. Only an argument or field with a constant default can be
        omitted.
        """
        return "" if call_defaults(self.union, version, {path}) else "it has no constant default"

    def tag_remover(self, version: int) -> Callable[[bytes], bytes]:
        """Return a function that rewrites an encoded call without the tags in this object's `untagged`.

        A tag is the class name that an encoded value carries to tell the classes of a union apart.
        """
        if not self.untagged:
            return bytes
        tree = self.of_kind(self.describe(version, frozenset()))
        edits = Edits(untagged=untagged_parts(tree, self.tree(version)))
        return Editor(self.machine, self.kind, tree, edits).apply

    def adapter(
        self,
        version: int,
        receiver: Trees,
        refused: Mapping[str, str] = {},
        added: Mapping[str, bytes] = {},
    ) -> Adapter | None:
        """Return an `Adapter` from this code's calls to the receiver's, or None if both agree."""
        if self.tree(version) == self.of_kind(receiver) and not refused:
            return None
        return Adapter(self, version, receiver, added, refused)


class Adapter:
    """Rewrites the encoded commands or queries of this code so that a receiver's schema accepts them.

    ``added`` has the default values that the receiver has recorded for newly added arguments and fields, by
    path. The group need not have adopted those arguments and fields yet. ``refused`` maps the name of each
    call that must be refused to a description of what the receiver lacks for it.
    """

    def __init__(
        self,
        calls: Calls,
        version: int,
        receiver: Trees,
        added: Mapping[str, bytes] = {},
        refused: Mapping[str, str] = {},
    ) -> None:
        self._calls = calls = calls.tagged_like(version, receiver)
        self.without_tags: Final = calls.tag_remover(version)
        self._refused = refused
        own, other = calls.tree(version), calls.of_kind(receiver)
        pairs = Pairs(other, own)
        new = [*pairs.new_fields()]
        defaults = call_defaults(calls.union, version, {part.path for part in new}, added)
        omit = {part: defaults[part.path] for part in new if part.path in defaults}
        #: The parts that older senders leave out, with the value that this stands for.
        self.implied: Final = {
            ours: value
            for theirs, ours in pairs.parts
            if not ours.default and (value := theirs.omitted or added.get(theirs.path))
        } | {part: value for part, value in omit.items() if part.path in added}
        lacking: set[Part | RecordNode] = {
            it for it in own.calls.values() if it.path not in other.calls
        }
        edits = Edits(
            # The receiver may have another default for what has `Since` only here.
            fill={
                it: it.omitted for theirs, it in pairs.parts if it.omitted and not theirs.default
            },
            omit=omit,
            plain={ours for theirs, ours in pairs.records if ours.is_model and not theirs.is_model},
            lacking=lacking.union(new),
            narrower={ours: theirs for theirs, ours in pairs.parts if ours.is_narrowed_by(theirs)},
        )
        editor = partial(Editor, calls.machine, calls.kind, own)
        self._strict = editor(edits)
        unrecorded = {part for part in omit if part.slot.since == 1 and part.path not in added}
        #: An editor that raises `Lacking` for a new part whose default the receiver has not recorded.
        self.only_recorded: Final = editor(Edits(lacking=unrecorded)) if unrecorded else None
        self._lenient = editor(edits._replace(lacking=(), narrower={}))
        self._omitted = omit | self.implied
        self._to_earliest = editor(Edits(omit=self._omitted))
        # Calls and fingerprints may always have lacked the others.
        self._spelled_out = {
            part: default
            for part, default in retired_defaults(other).items()
            if default and not part.default and part.path not in added
        }
        self._to_undeleted = Editor(calls.machine, calls.kind, other, Edits(fill=self._spelled_out))
        self._own, self._other = own, other

    @cached_property
    def _codec(self) -> Codec[Any]:
        return Codec(self._calls.union)

    @cached_property
    def _fingerprint_editors(self) -> tuple[Editor, Editor]:
        """The two editors that make a command hash the same in every release, for its idempotency key.

        The first fills in the defaults of arguments and fields that the code has deleted. The second removes
        newly added ones that have their default value.
        """
        fill, omit = (
            {part: with_fingerprint_times(part, value, write) for part, value in defaults.items()}
            for defaults, write in (
                (self._spelled_out, time_as_filled),
                (self._omitted, time_as_given),
            )
        )
        editor = partial(Editor, self._calls.machine, self._calls.kind)
        return editor(self._other, Edits(fill=fill)), editor(self._own, Edits(omit=omit))

    def adapt(self, call: bytes) -> bytes:
        """Rewrite a call for the receiver. Raise `Lacking` if it uses something that the receiver lacks."""
        return edit_calls(call, self._adapt_strictly)

    def _adapt_leniently(self, call: bytes) -> bytes:
        return self._lenient.apply(self.without_tags(call))

    def _adapt_strictly(self, call: bytes) -> bytes:
        if self._refused and (lacking := self._refused.get(name_in(call))):
            raise Lacking(lacking)
        return self._strict.apply(self.without_tags(call))

    def with_retired(self, call: bytes) -> bytes:
        """Add to an encoded call the defaults of the arguments that the sender's code has already deleted.

        These arguments were marked `Retired()`, and the receiver's schema still has them.
        """
        return self._to_undeleted.apply(call)

    def _earliest(self, call: bytes) -> bytes:
        return self._to_earliest.apply(self.with_retired(call))

    def adapt_key(
        self, key: bytes, call: bytes, complete: Callable[[bytes], bytes] = bytes
    ) -> bytes:
        """Return an idempotency key with its hash of the command recomputed as older code would compute it.

        The group compares that hash to recognize a retry, so it must not change between releases. ``key`` is
        a `SessionHeader.key`, which ends with the hash. ``complete`` fills in the arguments and fields that
        the command's sender has left out.
        """
        with suppress(
            Exception
        ):  # `__post_init__` may store anything. The key then stays as it is.
            if key and self._earliest(untagged := self.without_tags(call)) is not call:
                command = self._codec.decode(complete(untagged))
                canonical = self._codec.encode_canonical(command, for_fingerprint=True)
                for editor in self._fingerprint_editors:
                    canonical = editor.apply(canonical)
                return key[:-FINGERPRINT_SIZE] + fingerprint_of(canonical)
        return key

    def adapt_payload(self, payload: bytes) -> bytes:
        """Rewrite the call and the idempotency key in a command's payload for the receiver's schema.

        An argument that the receiver lacks and that cannot be left out stays in the call, so the
        receiver refuses it.
        """
        try:
            header, call = unwrap(payload)
            adapted = call and edit_calls(call, self._adapt_leniently)
        except CodecError:
            return payload
        key = b"" if header is None else header.key
        return payload[: len(payload) - len(call) - len(key)] + self.adapt_key(key, call) + adapted
