"""Three ways to start a backfill, which visits every row of a large table between other commands.

`Visits` starts a backfill from a command, `Nightly` from a periodic task, and `WithSites` from the
migration to a new version. "Backfills" in docs/reference/machines.md has the rules, and
tests/docs/test_recipes.py runs all three machines.
"""

from dataclasses import dataclass

from mosaik import Machine, Table, TaskRun, backfill, command, task
from mosaik.machines import Command


@dataclass
class Visit:
    """One view of a web page. Only `WithSites` fills in `site`."""

    page: str
    user: str
    site: str | None = None


class Visits(Machine, name="visits"):
    """Keeps page views, and erases a user's name from them on request."""

    visits: Table[int, Visit]
    #: The tickets of the requests for erasure that are complete.
    erased: set[int] = set()

    @command
    def record(self, number: int, visit: Visit) -> None:
        """Store a visit."""
        self.visits[number] = visit

    @command
    def erase(self, ticket: int, user: str) -> None:
        """Start to remove the user's name from all visits."""
        self.context.start(Visits.blank(user), key=f"erase/{ticket}", then=Visits.close(ticket))

    @backfill(over="visits")
    def blank(self, key: int, row: Visit, user: str) -> None:
        """Remove the user's name from one visit. The leader calls this for each row."""
        if row.user == user:
            row.user = ""

    @command
    def close(self, ticket: int) -> None:
        """Note that an erasure is complete. The leader runs this after the last row."""
        self.erased.add(ticket)


@task(cron="0 3 * * *", timezone="UTC")
def erase_guests(run: TaskRun) -> Command[None]:
    """Start the nightly erasure. The task ends when the backfill starts, and does not wait for it."""
    return Nightly.erase(run.scheduled_at.toordinal(), "guest")


class Nightly(Visits, tasks=[erase_guests]):
    """A release that erases the user "guest" every night."""


class WithSites(Visits, version=2):
    """A release that fills in the site of every visit, including the existing visits.

    Version 2 is in force before the backfill has ended, so its code must accept a visit without a
    site. Once the backfill has ended, the next release can remove ``| None`` from `Visit.site`.
    """

    @command
    def record(self, number: int, visit: Visit) -> None:
        """Store a visit with its site, because the backfill may not reach a new row."""
        self.visits[number] = visit
        self.fill_site(number, visit)  # On an instance, a backfill is a plain method.

    @backfill(over="visits")
    def fill_site(self, key: int, row: Visit) -> None:
        """Derive the site of one visit from its page."""
        row.site = row.page.partition("/")[0]

    def migrate(self, version: int) -> None:
        """Start the backfill. Converting the rows here would make all commands wait."""
        if version == 2:
            self.context.start(WithSites.fill_site(), key="sites")
