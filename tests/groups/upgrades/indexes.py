"""Edits that add an index to a release, and rows that a unique one refuses."""

from tests.groups.upgrades.releases import attribute

BY_CENTS = attribute("by: Annotated[Table[tuple[int, str], str], IndexOf('orders', 'cents')]")
UNIQUE = attribute("by: Annotated[Table[int, str], IndexOf('orders', 'cents', unique=True)]")

TWINS = "self.orders.update(a=Order(1), b=Order(1))"
