"""The first release, and two that add a field or a command without a version."""

from tests.groups.upgrades.releases import field, method, release

NOTE = field("note: str = ''")
STORE_NOTE = "self.limit += 1; self.orders['a'] = Order(1, 'gift')"
OLD, NOTED, REFUNDING = release(), release(NOTE), release(method("refund"))
