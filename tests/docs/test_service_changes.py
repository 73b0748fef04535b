"""The edits of "Change the running service" fit the order service and its data."""

import re
import sys
from types import ModuleType
from typing import Any

import pytest

from mosaik.testing import MachineHarness
from tests.docs.pages import ROOT

PAGE = ROOT / "examples" / "orders" / "README.md"
DIFF = re.compile(r"^```diff\n(.*?)^```$", re.MULTILINE | re.DOTALL)


def edited(source: str) -> str:
    """Apply the section's hunks, which have no line numbers."""
    _, section = PAGE.read_text().split("## Change the running service\n")
    for block in DIFF.findall(section):
        for hunk in block.split("@@\n"):
            lines = hunk.splitlines(keepends=True)
            old = "".join(line[1:] for line in lines if line[0] != "+")
            new = "".join(line[1:] for line in lines if line[0] != "-")
            assert source.count(old) == 1, old
            source = source.replace(old, new)
    return source


def load(name: str, source: str, monkeypatch: pytest.MonkeyPatch) -> Any:
    module = ModuleType(name)
    monkeypatch.setitem(sys.modules, name, module)
    exec(compile(source, name, "exec", dont_inherit=True), vars(module))
    return module


def test_edited_service_with_earlier_orders_does_what_the_page_says(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    pytest.importorskip("httpx")
    source = (ROOT / "examples" / "orders" / "shop.py").read_text()
    old = load("old_shop", source, monkeypatch)
    new = load("new_shop", edited(source), monkeypatch)
    shop: MachineHarness[Any] = MachineHarness(old.Shop)
    shop.execute(old.Shop.place("ann", old.NewOrder(item="tea")))
    shop.execute(old.Shop.mark_sent(1))
    shop.tasks.cancel(function="send_webhook")

    shop.restart(new.Shop)
    shop.execute(new.Shop.load("bob", new.NewOrder(item="tea")))
    shop.execute(new.Shop.forget("ann"))
    orders = shop.query(new.Shop.latest("tea"))
    assert [(it.customer, it.is_forwarded) for it in orders] == [("bob", True), ("", True)]

    shop.advance(25 * 3600)
    shop.run_tasks()
    assert "0 orders were unsent" in caplog.text
