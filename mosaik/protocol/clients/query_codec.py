"""The encoding of the queries that another process sends to a member."""

from typing import Any, Final

from mosaik._util.causes import foreign_cause
from mosaik._util.interruptions import reraise_interruption
from mosaik.encoding.codec import Codec
from mosaik.encoding.sent_parts import estimate
from mosaik.errors import CodecError, FrameTooLarge
from mosaik.protocol.clients.wire import MAX_PAYLOAD
from mosaik.state_machine.protocol.calls import Query, preview
from mosaik.state_machine.protocol.internals import internals_of
from mosaik.state_machine.protocol.state_machine import StateMachine


class QueryCodec:
    """Encodes and validates one machine's queries. For a `Machine`, it limits the values in a query too."""

    def __init__(self, machine: StateMachine[Any, Any, Any]) -> None:
        self._machine: Final = type(machine).__name__
        self._values = values = internals_of(machine).query_limit
        self._codec: Final = Codec[Any](
            machine.query_type,
            limit=MAX_PAYLOAD,
            estimate=estimate if values is None else values.check_unencoded,
        )
        self._describe_misuse: Final = internals_of(machine).describe_misuse

    def encode_checked(self, query: Any) -> bytes:
        """Encode a query, or raise `CodecError` if a member would refuse it."""
        try:
            values = self._values
            return self._codec.encode_checked(query, values.check if values else None)
        except FrameTooLarge:
            raise
        except CodecError as error:
            reraise_interruption(error)
            reason = self._describe_misuse(query, Query) or error.__cause__
            raise CodecError(
                f"{preview(query)} is not a query of {self._machine}: {reason}"
            ) from foreign_cause(error)

    def check(self, payload: bytes) -> Any:
        """Decode a query, or raise `CodecError`."""
        if self._values is not None:
            self._values.check(payload)
        return self._codec.decode(payload)
