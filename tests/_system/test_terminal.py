"""Which SIGHUP is a closed terminal. `tests/cli/node/host/test_transparency.py` has real terminals."""

import asyncio
from collections.abc import Callable

import pytest

from mosaik._system import terminal
from mosaik._system.inheritance import Start


@pytest.mark.slow_variants
@pytest.mark.parametrize(
    ("events", "expected"),
    [
        ("signal wait", ["reload"]),
        ("close signal", ["end"]),
        ("close moment signal", ["end"]),
        ("signal moment close moment", ["reload", "end"]),
        ("signal wait close wait", ["reload"]),
        ("close wait signal wait", ["reload"]),
    ],
)
async def test_sighup_ends_the_node_only_near_the_loss_of_its_terminal(
    monkeypatch: pytest.MonkeyPatch, events: str, expected: list[str]
) -> None:
    handlers: list[Callable[[], object]] = []
    calls: list[str] = []

    def on_signals(_loop: object, _signums: object, handler: Callable[[], object]) -> None:
        handlers.append(handler)

    monkeypatch.setattr(terminal, "on_signals", on_signals)
    monkeypatch.setattr(terminal, "at_start", lambda: Start(frozenset(), had_terminal=True))
    monkeypatch.setattr(terminal, "has_terminal", lambda: True)
    terminal.on_hangup(
        asyncio.get_running_loop(),
        reload=lambda: calls.append("reload"),
        end=lambda: calls.append("end"),
    )
    for event in events.split():
        if event == "signal":
            handlers[0]()
        elif event == "close":
            monkeypatch.setattr(terminal, "has_terminal", lambda: False)
        else:
            await asyncio.sleep(1 if event == "moment" else 10)
    assert calls == expected
