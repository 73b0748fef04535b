"""Command groups that import a command only when it runs, to keep ``--help`` fast."""

import gc
import sys
from collections.abc import Generator, Mapping
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final, NamedTuple

import click
from click.shell_completion import CompletionItem

from mosaik._util.validation import did_you_mean


class LazyCommand(NamedTuple):
    """A command that has not been imported yet. ``import_path`` is ``package.module:name``."""

    import_path: str
    summary: str
    #: The title of the section of the help that lists the command.
    heading: str = "Commands"


@contextmanager
def frozen_imports() -> Generator[None]:
    """Disable the garbage collector while a block imports, and then exempt all objects with `gc.freeze`.

    The collector would scan the new classes and functions for nothing, during the import and again at exit.
    """
    was_enabled, count = gc.isenabled(), len(sys.modules)
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            if len(sys.modules) > count:
                gc.freeze()
            gc.enable()


class LazyGroup(click.Group):
    """A command group that imports its commands on demand. Help lists them in the order of ``lazy``."""

    def __init__(self, *args: Any, lazy: Mapping[str, LazyCommand], **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._lazy: Final = lazy

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(self._lazy)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in self._lazy:
            return None
        module, _, name = self._lazy[cmd_name].import_path.partition(":")
        with frozen_imports():
            command = getattr(import_module(module), name)
        assert isinstance(command, click.Command)
        return command

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        is_unknown = args and args[0] not in self._lazy and not args[0].startswith("-")
        if is_unknown and not ctx.resilient_parsing:
            ctx.fail(f"unknown command {args[0]!r}; {self._suggest(ctx, args[0])}")
        return super().resolve_command(ctx, args)

    def _suggest(self, ctx: click.Context, unknown: str) -> str:
        """Suggest the subcommands that have this name, or else the most similar command."""
        found = [
            f"`{ctx.command_path} {name} {unknown}`"
            for name in self._lazy
            if isinstance(group := self.get_command(ctx, name), click.Group)
            and unknown in group.list_commands(ctx)
        ]
        return f"did you mean {' or '.join(found)}?" if found else did_you_mean(unknown, self._lazy)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        commands = [
            CompletionItem(name, help=lazy.summary)
            for name, lazy in sorted(self._lazy.items())
            if name.startswith(incomplete)
        ]
        # The group's own method would import every command for its summary.
        return commands + click.Command.shell_complete(self, ctx, incomplete)

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        width = max(map(len, self._lazy))  # The summaries of all sections start in one column.
        sections: dict[str, list[tuple[str, str]]] = {}
        for name, lazy in self._lazy.items():
            sections.setdefault(lazy.heading, []).append((name.ljust(width), lazy.summary))
        for heading, rows in sections.items():
            with formatter.section(heading):
                formatter.write_dl(rows)
