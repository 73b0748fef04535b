"""The checks of a client's commands, before the member proposes them."""

from mosaik.errors import PermissionDenied
from mosaik.primitives.access import Caller
from mosaik.primitives.entry import InternalCommand
from mosaik.primitives.session_header import has_reserved, plain_command_of, stamp
from mosaik.replica.lifecycle import RunningGroup
from mosaik.services.server.admission import PRIVILEGED, authorize, has_privileged


class CommandChecker:
    """Decides which commands of one client may be proposed, and marks them with its credential's name."""

    def __init__(self, running: RunningGroup, caller: Caller | None) -> None:
        self._running = running
        self._requests = running.requests
        self._caller = caller
        self._stamp = stamp(caller.name if caller else "")

    def validate(
        self, ids: list[int], payloads: list[bytes]
    ) -> tuple[list[int], list[bytes], dict[int, PermissionDenied]]:
        """Check commands, and return the permitted ones' ids and payloads, and the others' refusals by id.

        The name of the client's credential is added to each payload. Every command passes here. If one is
        invalid, raise `CodecError` and change nothing.
        """
        if len(payloads) == 1 and (encoded := plain_command_of(payloads[0])):
            commands = [self._requests.codec.check_command(encoded)]
            is_privileged = isinstance(commands[0], PRIVILEGED)
        else:
            commands = self._requests.codec.check_all(payloads)
            if has_reserved(payloads):
                pairs = zip(commands, payloads, strict=True)
                commands = [InternalCommand() if has_reserved([it]) else each for each, it in pairs]
            is_privileged = has_privileged(commands)
        if self._caller is None and not is_privileged:
            return ids, payloads, {}
        permitted: list[bytes] = []
        denied: dict[int, PermissionDenied] = {}
        for id_, payload, command in zip(ids, payloads, commands, strict=True):
            try:
                authorize(self._running, self._caller, command, is_command=True)
            except PermissionDenied as error:
                denied[id_] = error
            else:
                permitted.append(self._stamp + payload)
        return [id_ for id_ in ids if id_ not in denied], permitted, denied
