"""Decode the results of a node's commands and queries, as a client does."""

from typing import Any, Final

from mosaik.errors import ERROR_RESULTS, CodecError, ErrorResult
from mosaik.state_machine.protocol.factory import create_machine
from mosaik.state_machine.protocol.internals import result_codec_of
from mosaik.state_machine.values.result_codec import ResultCodec, UnavailableResult


class ResultReader:
    """Decodes the results that a node's process returns to a test.

    It creates the state machine only if a result needs the machine's classes, because some factories work
    only inside a node.
    """

    def __init__(self) -> None:
        self._standard: Final = ResultCodec(())
        self._codecs: Final[dict[str | None, ResultCodec]] = {}

    def read(self, encoded: bytes, machine: str | None) -> Any:
        """Decode a result or an `ErrorResult`. ``machine`` names its machine as ``package.module:name``."""
        outcome = self._standard.decode(encoded)
        if not isinstance(outcome, UnavailableResult | ErrorResult):
            return outcome
        try:
            if machine not in self._codecs:
                self._codecs[machine] = result_codec_of(create_machine(machine))
        except Exception as error:  # A factory may raise anything.
            if isinstance(outcome, ERROR_RESULTS):
                return outcome  # It has the nearest class that is loaded.
            raise CodecError(
                f"the result has classes of {machine}, so the test's process must be able to create "
                f"that machine, as a client would: {error}"
            ) from error
        outcome = self._codecs[machine].decode(encoded)
        if isinstance(outcome, UnavailableResult):
            raise CodecError(f"the result has classes that {machine} lacks in the test's process")
        return outcome
