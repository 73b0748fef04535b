from pathlib import Path

import psycopg
from psycopg.sql import SQL, Identifier

from mosaik.testing import postgres_server
from mosaik.testing.storage import BackendOnServer, Guarantee, StorageConformance

DATABASE = "postgres:{password}@{host}:{port}/postgres"
FLIP = SQL("UPDATE {} SET data = set_bit(data, {bit}, 1 - get_bit(data, {bit})) WHERE id >= 0")


class PgBackend(BackendOnServer):
    def corrupt(self, directory: Path, seed: int) -> str:
        table = Identifier(self.url(directory).rpartition("name=")[2])
        with psycopg.connect(self.database.url("postgresql://" + DATABASE)) as db:
            db.execute(FLIP.format(table, bit=seed % 64))
        return "one bit of each entry"


class TestPgStore(StorageConformance):
    backend = PgBackend("pg://" + DATABASE + "?name={name}", postgres_server())
    waive = (Guarantee.POWER_SAFE,)  # a kill is not a power failure
