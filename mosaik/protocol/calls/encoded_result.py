"""The result of a `Machine`'s command or query, in the encoded form in which it travels to the caller."""

from typing import Any

import msgspec

from mosaik.errors import CodecError, FrameTooLarge
from mosaik.protocol.calls.results import result_unreadable
from mosaik.state_machine.protocol.returned import ReturnedReader
from mosaik.state_machine.values.result_codec import ResultCodec, is_error


class EncodedAnswer(msgspec.Struct, frozen=True, gc=False):
    """The result of a `Machine`'s query, encoded for a client."""

    encoded: bytes


class EncodedResult(msgspec.Struct, frozen=True, gc=False):
    """A command's result or error as the leader encoded it. Only the caller's process decodes it."""

    encoded: bytes
    index: int
    returned: ReturnedReader

    def decode(self, command: object) -> Any:
        """Return the decoded result of ``command``.

        If this node's code cannot decode it, return an error that says whether the command was applied.
        """
        try:
            return self.returned.read_result(self.encoded, command)
        except CodecError as error:
            reason = f"this code cannot read its result: {error}"
            return result_unreadable(self.index, reason, is_rejected=is_error(self.encoded))


def unsendable(codec: ResultCodec, result: Any, limit: int = 0) -> CodecError:
    """Return the error that a client gets for a result that ``codec`` could not encode."""
    problem = codec.find_problem(result, "result", limit)
    if isinstance(problem, FrameTooLarge):
        return FrameTooLarge(f"the {problem}. Read it in parts")
    return CodecError(f"a {type(result).__name__} cannot be sent to a client: {problem}")
