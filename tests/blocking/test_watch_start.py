"""A blocking watch without ``since`` gets all later changes of its handle."""

from contextlib import closing

import pytest

from mosaik import GroupKey, Machine, command
from mosaik.blocking import KV, Client, watch
from mosaik.coordination import Put
from mosaik.machines import KeyValue
from tests.blocking.support import join


class Diary(Machine, name="diary"):
    @command
    def note(self, key: str) -> None:
        self.emit(key, 1)


@pytest.mark.parametrize("machine", [KeyValue, Diary])
def test_watch_gets_the_commands_that_follow_it(network, machine):
    key = GroupKey.generate()
    write = Diary.note if machine is Diary else lambda key: Put(key, b"")
    client = Client("test", bootstrap=network.addresses, key=key, machine=machine())
    with join(network, key, machine()) as group, closing(client):
        for handle in (group, client, client):  # The client connects in its first turn.
            group.execute(write("earlier"))
            events = watch(handle) if machine is Diary else KV(handle).watch()
            handle.execute(write("later"))
            assert events.poll(30).key == "later"
