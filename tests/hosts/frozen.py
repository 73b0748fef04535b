"""A program for PyInstaller. It uses each part of mosaik that is loaded by name or from a data file."""

import sys
from pathlib import Path
from urllib.request import ProxyHandler, build_opener

from alembic.script import ScriptDirectory

from mosaik import GroupKey, Machine, command
from mosaik.blocking import Network
from mosaik.storage.backends.sql_tables.schema import REVISIONS, migrations


class Tally(Machine, name="tally"):
    total: int = 0

    @command
    def add(self) -> int:
        self.total += 1
        return self.total


def main(url: str) -> None:
    assert ScriptDirectory(str(migrations())).get_current_head() == REVISIONS[-1]
    Path("mosaik.toml").write_text(
        f'network = {{name = "frozen", data_dir = "data", listen = "127.0.0.1:0"}}\n'
        f'storage.url = "{url}"\n'
        'monitoring.listen = "127.0.0.1:0"\n'
        'etcd.listen = "127.0.0.1:0"\n'
        'group.key_file = "group.key"\n'
        "consensus = {bootstrap_expect = 1, bootstrap_delay = 0.05}\n"
    )
    if not Path("group.key").exists():
        GroupKey.generate().write_file("group.key")
    with Network.from_config("mosaik.toml") as network:
        store = network.join()
        store.when(timeout=60).online()
        fetch = build_opener(ProxyHandler({})).open
        assert b"<html" in fetch(f"http://{network.monitoring_address}/").read()
        assert (
            b"revision"
            in fetch(f"http://{network.etcd_address}/v3/kv/put", b'{"key":"YQ=="}').read()
        )
        builder = network.groups().with_key(GroupKey(b"k" * 32))
        tally = builder.with_state_machine(Tally()).join()
        print(tally.execute(Tally.add(), timeout=60).result)


if __name__ == "__main__":
    main(sys.argv[1])
