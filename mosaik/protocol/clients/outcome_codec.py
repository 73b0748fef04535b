"""The encoding of the results and errors that a member sends to a client."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from mosaik import errors
from mosaik._util.interruptions import reraise_interruption
from mosaik.encoding.codec import Codec, PlainCodec
from mosaik.errors import CodecError, FrameTooLarge, GroupError, MosaikError, ResultUnavailable
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.protocol.calls.encoded_result import EncodedAnswer, EncodedResult, unsendable
from mosaik.protocol.clients.wire import MAX_PAYLOAD
from mosaik.state_machine.protocol.calls import text_of
from mosaik.state_machine.protocol.internals import internals_of, result_codec_of
from mosaik.state_machine.protocol.returned import ReturnedReader
from mosaik.state_machine.protocol.state_machine import StateMachine
from mosaik.state_machine.values.result_codec import ResultCodec, is_error
from mosaik.state_machine.values.unknown import replace_unknown_literals
from mosaik.transport.contract import MAX_FRAME

_MAX_MESSAGE: Final = 4096
_REMEDY: Final = "Give it the members' classes"
_SMALL: Final = frozenset((type(None), bool, int, float))

_error_codec: Final[Codec[tuple[str, str]]] = PlainCodec(tuple[str, str])
#: A small result stands for itself, and any other is the bytes of `OutcomeCodec.encode_result`.
results_codec: Final[Codec[Sequence[Any]]] = PlainCodec(
    list[bool | int | float | bytes | None], limit=MAX_FRAME
)


class UnreadableRejection(CodecError):
    """The client cannot decode the error with which a call was rejected, or has failed."""


class OutcomeCodec:
    """The encoder and decoder of one machine's results and errors. Results keep their exact types.

    The exceptions `Rejected` and `CommandFailed`, with which a call can end, are encoded as results.
    """

    def __init__(self, machine: StateMachine[Any, Any, Any]) -> None:
        internals = internals_of(machine)
        self._result_type = internals.result_type
        self._returned_under = internals.returned
        self._plain = None if internals.returned else result_codec_of(machine, across_versions=True)
        self._spec: MachineSpec | None = None
        self._adopted: ReturnedReader | None = None

    def adopt(self, spec: MachineSpec | None) -> None:
        """In a client, decode results and events from now on with the schema that a member has sent."""
        if self._returned_under is not None and spec is not None and spec != self._spec:
            self._spec, self._adopted = spec, self._returned_under(spec)

    @property
    def returned(self) -> ReturnedReader | None:
        """The decoder of a `Machine`'s results and events, or None for another kind of state machine.

        It uses the schema that was passed to `adopt`, or else the schema of the machine's own replica.
        """
        return self._adopted or (self._returned_under and self._returned_under(None))

    @property
    def _results(self) -> ResultCodec:
        if self._plain is not None:
            return self._plain
        assert self._returned_under is not None
        return (self._adopted or self._returned_under(None)).codec

    def encode_result(self, result: Any, limit: int = MAX_PAYLOAD) -> bytes:
        """Encode a result. Raise `CodecError` if it is too large, or would not decode to the same value."""
        is_encoded = type(result) is EncodedResult or type(result) is EncodedAnswer
        data = (
            result.encoded if is_encoded else (self._plain or self._results).encode(result, limit)
        )
        if not data:
            if isinstance(result, ResultUnavailable):  # The replica could not even copy it.
                raise CodecError(str(result.__cause__))
            raise unsendable(self._results, result, limit)
        if len(data) > limit:
            raise FrameTooLarge(
                f"the result takes {len(data)} bytes; the limit is {limit}. Read it in parts"
            )
        return data

    @staticmethod
    def encode_small(results: Sequence[Any]) -> bytes | None:
        """Encode results together if all are None, booleans or 64-bit numbers. Otherwise return None."""
        try:
            return results_codec.encode(results) if _SMALL.issuperset(map(type, results)) else None
        except CodecError:
            return None

    def decode_results(
        self, items: Sequence[Any], requests: Sequence[Any], may_have_new_literals: bool = False
    ) -> Sequence[Any]:
        """Decode the ``items`` of a member's reply into the results of the calls ``requests``.

        A `CodecError` takes the place of a result that cannot be decoded.
        """
        results: list[Any] = []
        returned = self.returned
        for at, item in enumerate(items):
            try:
                if type(item) is not bytes:
                    results.append(item)
                elif returned is None:
                    results.append(self._results.read(item))
                else:
                    results.append(returned.read_result(item, requests[at]))
            except CodecError as error:
                reraise_interruption(error)
                cls = UnreadableRejection if is_error(item) else CodecError
                results.append(cls(f"the client cannot decode the result: {error}. {_REMEDY}"))
        return (
            list(map(self._mark, results, requests, strict=False))
            if may_have_new_literals
            else results
        )

    def _mark(self, result: Any, request: Any) -> Any:
        with suppress(RecursionError):  # A result that is nested so deeply stays as it is.
            return replace_unknown_literals(result, self._result_type(request), {})
        return result

    @staticmethod
    def encode_error(error: BaseException) -> bytes:
        """Encode an error for a client.

        An error of a class that is not mosaik's is sent as a `GroupError` that names the class.
        """
        name, message = type(error).__name__, text_of(error, _MAX_MESSAGE)
        if getattr(errors, name, None) is not type(error):
            name, message = GroupError.__name__, f"the query raised {name}: {message}"
        return _error_codec.encode((name, message))

    @staticmethod
    def decode_error(data: bytes) -> MosaikError:
        """Decode an error, or raise `CodecError` if the bytes are not one."""
        name, message = _error_codec.decode(data)
        cls: Any = getattr(errors, name, None)
        try:
            error: object = cls(message)
        except TypeError, ValueError:  # A newer member's class, or one with more arguments.
            error = None
        return error if isinstance(error, MosaikError) else MosaikError(f"{name}: {message}")
