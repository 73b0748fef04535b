"""A machine that keeps numbered texts."""

from mosaik import Machine, command, query


class Notes(Machine, name="notes"):
    texts: dict[int, str] = {}

    @command
    def add(self, text: str) -> None:
        self.texts[len(self.texts)] = text

    @query
    def all(self) -> list[str]:
        return list(self.texts.values())
