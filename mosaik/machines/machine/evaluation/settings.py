"""Keep commands and migrations from writing to the `__dict__` of a `Machine`, which is not replicated.

The dict holds the machine's settings, which no log or snapshot covers. `Machine.__setattr__` refuses
an assignment to it in a command, but `vars(self)` and `object.__setattr__` pass that method by.
"""

from collections.abc import Container
from typing import Any, Final

from mosaik.errors import ConfigError

_MISSING: Final = object()


class SettingsGuard:
    """Detects and undoes writes to a machine's `__dict__` during one command or migration.

    It ignores the `local` names, which any thread may assign at any time.
    """

    def __init__(self, machine: object, declared: Container[str], local: Container[str]) -> None:
        self._class_name = type(machine).__name__
        self._entries = machine.__dict__
        self._declared = declared
        self._local = local
        self._expected: dict[str, Any] = {}

    def begin(self) -> None:
        if len(self._expected) == 1 and self._entries == self._expected:  # See `undo`.
            return
        # Remove any entry with the name of a declared attribute. Otherwise `undo` could not detect that a
        # command assigns the same object to that entry again.
        for name in self._entries.copy():
            if name in self._declared:
                del self._entries[name]
        self._expected = self._entries.copy()

    def expect(self, name: str, value: Any) -> None:
        """Note an assignment that `Machine.__setattr__` has allowed, so that `undo` does not revert it.

        The assignment may happen while a command runs on another thread.
        """
        self._expected[name] = value

    def undo(self) -> list[str]:
        """Revert the assignments since `begin`, and return their names."""
        # Without settings, the only entry is the machine's `Runner`, which equals nothing but itself.
        if len(self._expected) == 1 and self._entries == self._expected:
            return []
        entries, expected = self._entries.copy(), self._expected
        names: list[str] = []
        for name, value in entries.items():
            if value is expected.get(name, _MISSING) or name in self._local:
                continue
            names.append(name)
            if name in expected:
                self._entries[name] = expected[name]
            else:
                del self._entries[name]
        return names

    def require_unchanged(self) -> None:
        if not (names := self.undo()):
            return
        name = min(names)
        remedy = "Use" if name in self._declared else "Declare it in the class body, and use"
        raise ConfigError(
            f"{self._class_name}.{name} was assigned in the instance's __dict__, which is not "
            f"replicated. {remedy} setattr(self, name, value)"
        )
