"""Find the rows of an attribute that meet some conditions, on a member or in a backup."""

import time
from collections.abc import Callable, Iterator
from operator import length_hint
from typing import Any, Final

from mosaik.machines.machine.inspection.attributes import Attributes
from mosaik.machines.machine.inspection.conditions import RowFilter
from mosaik.machines.machine.inspection.planner import Planner
from mosaik.machines.machine.inspection.values import NoValue
from mosaik.protocol.operators.operations import FindRows
from mosaik.protocol.operators.row_messages import RowPage

#: A page ends after about this many bytes, or after this many seconds, so that the progress is shown.
_PAGE_BYTES: Final = 256 << 10
_PAGE_SECONDS: Final = 0.1
_ROW_BYTES: Final = 32


def search(
    attributes: Attributes, request: FindRows, check: Callable[[], None] = lambda: None
) -> Iterator[RowPage]:
    """Yield the matching rows in the attribute's order, in one or more pages. Call ``check`` often.

    Raises:
        ConfigError: The attribute or a field is unknown, a field is a secret, or it cannot have the value.
    """
    name = attributes.stored_name(request.attribute)
    test = RowFilter(attributes, name, request.conditions)
    if (whole := attributes.whole(name)) is not NoValue.ABSENT:
        count = int(request.limit != 0 and test.matches_whole(whole))
        test.require_sense(has_seen_all=True)
        yield RowPage(1, 1, count, [(None, None)] * count)
        return
    rows = attributes.rows_of(name).collections.get(name)
    total = 0 if rows is None else rows.count
    candidates = Planner(attributes, name, test.tests, check).candidates() if total else None
    left = total if request.limit is None else request.limit
    page, size, ends_at = RowPage(total), 0, time.monotonic() + _PAGE_SECONDS
    for id, key, value in attributes.elements_among(name, candidates) if left else ():
        check()
        page.tested += 1
        if test.matches(key, value):
            page.count += 1
            size += _add(page, request.send, id, key, value)
            if not (left := left - 1):
                break
        if size > _PAGE_BYTES or time.monotonic() > ends_at:
            yield page
            page, size, ends_at = RowPage(total), 0, time.monotonic() + _PAGE_SECONDS
    test.require_sense(has_seen_all=candidates is None and (left > 0 or request.limit is None))
    yield page


def _add(page: RowPage, send: str, id: Any, key: Any, value: Any) -> int:
    """Add what is wanted of a row to a page, and return about its bytes."""
    if send == "rows":
        page.rows.append((key, value))
        return _ROW_BYTES + length_hint(key) + length_hint(value)
    if send == "ids":
        page.ids.append(id)
        return _ROW_BYTES + length_hint(id)
    return 0
