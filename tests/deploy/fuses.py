"""A machine with a timer that kills its process."""

import os
import signal

from mosaik import Machine, command, query


class Fuses(Machine, name="fuses"):
    burnt: list[str] = []

    @command
    def light(self) -> None:
        for key in "early", "fatal", "late":
            self.schedule(Fuses.burn(key), after=1, key=key)

    @command
    def burn(self, key: str) -> None:
        if key == "fatal":
            os.kill(os.getpid(), signal.SIGKILL)
        self.burnt.append(key)

    @query
    def ashes(self) -> str:
        return " ".join(self.burnt)
