"""The result of a `Machine`'s command on its way from the log to the caller."""

from typing import Any

import msgspec

from mosaik.groups.results import result_unavailable
from mosaik.state_machine.values.result_codec import ResultCodec, UnavailableResult


class EncodedResult(msgspec.Struct, frozen=True, gc=False):
    """A result or an `ErrorResult` as the leader encoded it. Only the process of its caller decodes it."""

    encoded: bytes
    index: int
    codecs: tuple[ResultCodec, ...]

    def decode(self) -> Any:
        """Return what the first codec that can read it gives, or else a `ResultUnavailable`."""
        for codec in self.codecs:
            result = codec.decode(self.encoded)
            if not isinstance(result, UnavailableResult):
                return result
        return result_unavailable(self.index)
