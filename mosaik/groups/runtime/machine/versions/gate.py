"""The gate that keeps commands and queries from using a machine version that is not in force.

Theory of operation
-------------------
The version in force never decreases. A command that fits the version that this node has applied
therefore fits at any later position in the log, and passes at once.

Any other command may only seem too new, because this node has yet to apply the activation. It keeps
its place in the proposal queue while a read barrier (thesis §6.4) brings the node up to date, and is
then judged again. A refusal is thus linearizable. It does not affect the commands behind it.

A query is judged when it runs, which for a strong query is after its own barrier.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from mosaik.errors import CodecError, VersionNotInForce
from mosaik.groups.runtime.machine.apply import Applier
from mosaik.machines.state_machine import StateMachine
from mosaik.primitives.encoding.codec import Codec
from mosaik.primitives.session_header import SessionOp, unwrap


class VersionGate:
    """The comparison of this node's requests with the version in force."""

    def __init__(self, machine: StateMachine[Any, Any, Any], applier: Applier) -> None:
        self._machine = machine
        self._codec = Codec[Any](machine.command_type)
        self._applier = applier
        self._code = applier.code

    @property
    def is_open(self) -> bool:
        """True if this code's version is in force, so that no request is too new."""
        return self._applier.version >= self._code.version

    def query(self, query: Any) -> Any:
        """Run a query on the machine. Raise `VersionNotInForce` if it is too new."""
        in_force, code = self._applier.version, self._code
        if in_force < code.version and (refusal := code.refusal(query, in_force)) is not None:
            raise refusal
        return self._machine.query(query)

    def refusal(self, payloads: Sequence[bytes]) -> VersionNotInForce | None:
        """Return the error for the first command that is newer than the applied version, or None."""
        in_force = self._applier.version
        if in_force >= self._code.version:
            return None
        for payload in payloads:
            try:
                header, encoded = unwrap(payload)
                if header is not None and header.op is not SessionOp.COMMAND:
                    continue
                command = self._codec.decode(encoded)
            except CodecError:
                continue  # Validation reports it.
            if (refusal := self._code.refusal(command, in_force)) is not None:
                return refusal
            # Such as a list for a default of `()`. Older code would stop at the field.
            if field := self._codec.find_later_field(command, encoded, in_force):
                return VersionNotInForce(
                    f"not applied: in version {in_force}, which is in force, {field}. Leave it out, "
                    "or pass a value of its declared type"
                )
        return None
