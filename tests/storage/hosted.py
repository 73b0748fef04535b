"""A plugin for a hosted database. A file in the working directory stands for each tenant's data."""

from examples.journal import Journal
from mosaik.storage import StorageURL

HOSTED = "python://db.example/app?class=tests.storage.hosted:Hosted"


class Hosted(Journal):
    def __init__(self, url: str, *, token: str, tenant: str = "", **options: str) -> None:
        self.url, self.token, self.tenant, self.options = url, token, tenant, options

    def open(self) -> None:
        if self.token == "expired":
            raise ConnectionError(f"'{self.url}' refused the login")
        journal = Journal(f"{StorageURL.parse(self.url).user}-{self.tenant}.db")
        journal.open()
        self.db = journal.db
