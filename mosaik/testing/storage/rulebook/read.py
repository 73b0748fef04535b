"""READ rules: closing and describing a store."""

from mosaik.storage import StorageURL
from mosaik.testing.storage.builders import make_entries, make_identity
from mosaik.testing.storage.context import RuleContext
from mosaik.testing.storage.errors import RuleViolation
from mosaik.testing.storage.registry import Guarantee, rule
from mosaik.testing.storage.rulebook.assertions import assert_entries, assert_equal


@rule("READ-04")
def describe(context: RuleContext) -> None:
    """`describe` returns the store's URL and engine, contains no password, and does not change as
    data is written.
    """
    store = context.open()
    before = store.describe()
    if not (before.url and before.engine):
        raise RuleViolation(f"the description lacks a URL or an engine: {before}")
    password = StorageURL.parse(context.backend.url(context.directory)).password
    if password and password in repr(before):
        raise RuleViolation("the description contains the password from the URL")
    store.log(make_identity()).append(make_entries(1))
    store.idle()
    assert_equal(store.describe(), before, "the description changed to")


@rule("READ-06", Guarantee.KILL_SAFE)
def close_after_commit(context: RuleContext) -> None:
    """A clean close immediately after a commit loses nothing, even if the store defers some writes."""
    log, expected = context.open_log(), make_entries(50, size=2_000)
    log.append(expected)
    log.truncate(30)
    log = context.reopen()
    assert_entries(log, expected[:29], "after a truncation, closing and reopening")
