"""A plugin for a hosted database. A file in the working directory stands for each tenant's data."""

from urllib.parse import quote

from examples.journal import Journal
from mosaik.errors import StorageUnavailable
from mosaik.storage import Batch, StorageURL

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


class OwnText(Exception):
    """A driver's exception whose text is not one of its arguments."""

    def __init__(self, text: str) -> None:
        super().__init__({"body": text})


class Quoting(Hosted):
    """Fails in the method that the option ``name`` gives, with an exception that quotes its secrets."""

    def __init__(self, url: str, *, token: str, **options: str) -> None:
        super().__init__(url, token=token, **options)
        self._fail_in("init")

    def open(self) -> None:
        self._fail_in("open")
        super().open()

    def write(self, batch: Batch) -> None:
        self._fail_in("write")

    def _fail_in(self, method: str) -> None:
        if self.options["name"] == method:
            kind = {"plain": ValueError, "mosaik": StorageUnavailable, "own": OwnText}
            text = f"401 for {self.url} with {self.token!r}, sent as {quote(self.token, safe='')}"
            raise kind[self.options["mode"]](text) from ValueError(f"expired: {self.token}")
