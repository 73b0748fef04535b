"""Clients whose machine has another version or schema than the members' machine.

The tests use the simulator, because it elects the same leader in every run.
"""

from dataclasses import dataclass, make_dataclass
from typing import Annotated

import pytest

from mosaik import Machine, Since, command, query
from mosaik.errors import GroupMismatch, VersionNotInForce
from mosaik.machines import Counter
from mosaik.protocol.clients.outcome_codec import OutcomeCodec, results_codec
from tests.client.processes import with_clients


class Old(Machine, name="notes"):
    count: int = 0

    @command
    def add(self, by: int) -> int:
        self.count += by
        return self.count


class New(Machine, name="notes", version=2):
    count: int = 0

    @command
    def add(self, by: int, times: Annotated[int, Since(2)] = 1) -> int:
        self.count += by * times
        return self.count

    @query(since=2)
    def value(self) -> int:
        return self.count


class Edited(Machine, name="notes"):
    @command
    def add(self, by: str) -> int:
        return len(by)


@pytest.mark.slow
def test_client_of_older_members_may_use_only_their_version() -> None:
    with with_clients(Old) as (_, clients):
        process = clients.new(machine=New)
        with pytest.raises(VersionNotInForce, match="needs version 2"):
            process.run(lambda client: client.execute(New.add(1, times=2)))
        with pytest.raises(VersionNotInForce):
            process.run(lambda client: client.query(New.value()))
        assert process.run(lambda client: client.execute(New.add(1))).result == 1

        with pytest.raises(GroupMismatch, match=r"add\(by\)"):
            clients.new(machine=Edited).run(lambda client: client.connect())


@pytest.mark.slow
def test_upgraded_member_refuses_a_command_whose_version_is_not_in_force() -> None:
    machines = iter([Old, New, New])
    with with_clients(lambda: next(machines)()) as (cluster, clients):
        upgraded = [node for node in cluster.nodes if node.machine and node.machine.version == 2]
        if cluster.leader not in upgraded:
            leader = cluster.leader
            cluster.run(leader, cluster.group(leader).transfer_leadership(upgraded[0].peer_id))
        process = clients.new(cluster.leader, machine=New)
        with pytest.raises(VersionNotInForce):
            process.run(lambda client: client.execute(New.add(1, times=2)))
        assert process.run(lambda client: client.execute(New.add(1))).result == 1


@dataclass
class Receipt:
    total: int
    note: str = "none"


def test_result_class_may_differ_in_fields_with_defaults() -> None:
    def codec(receipt: type) -> OutcomeCodec:
        class Shop(Counter):
            @property
            def result_type(self) -> type:
                return receipt

        return OutcomeCodec(Shop())

    older = make_dataclass("Receipt", [("total", int)])
    old, new = codec(older), codec(Receipt)
    assert new.decode_results([old.encode_result(older(3))], ()) == [Receipt(3)]
    assert old.decode_results([new.encode_result(Receipt(3, "gift"))], ()) == [older(3)]


def test_small_results_keep_their_types_when_encoded_together() -> None:
    codec, small = OutcomeCodec(Counter()), [None, True, -(2**63), 2**64 - 1, 0.5]
    decoded = codec.decode_results(results_codec.decode(codec.encode_small(small) or b""), ())
    assert list(map(repr, decoded)) == list(map(repr, small))
    assert codec.encode_small([1, 2**64]) is None
    assert codec.encode_small([1, (2,)]) is None
