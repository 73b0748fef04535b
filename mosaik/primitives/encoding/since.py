"""The marker of a field or command that a later version of a state machine added."""

from __future__ import annotations

from dataclasses import dataclass

from mosaik.errors import ConfigError


@dataclass(frozen=True, slots=True)
class Since:
    """Marks a field, an argument or a member of a union with the machine version that added it.

    A field is written as `note: Annotated[str, Since(2)] = ""` and must have a default. It is left
    out of the encoding while it equals that default, so code that predates it can decode the value.
    A member of a union is written as `Reserve | Annotated[Release, Since(2)]`.

    Args:
        version: The first version of the machine that has the field or member, at least 1.

    Raises:
        ConfigError: `version` is not a positive integer.
    """

    version: int

    def __post_init__(self) -> None:
        if type(self.version) is not int or self.version < 1:
            raise ConfigError(f"Since takes a machine version of at least 1, not {self.version!r}")
