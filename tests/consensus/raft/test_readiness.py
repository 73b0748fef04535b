"""The index that a replica must apply before it is online."""

from collections.abc import Sequence

from mosaik.consensus import Effects, Input, View
from tests.consensus.transcript import Transcript
from tests.simulation.core.node import SimNode


class Targets(Transcript):
    """A transcript that records each catch-up index that a node reports in term 2."""

    def __init__(self) -> None:
        super().__init__()
        self.targets: set[tuple[str, int]] = set()

    def observe(
        self, node: SimNode, inputs: Sequence[Input], before: View, effects: Effects
    ) -> None:
        assert node.core is not None
        view = node.core.view
        if view.term == 2 and view.catch_up_index:
            self.targets.add((node.name, view.catch_up_index))


def test_catch_up_index_covers_a_commit_that_the_new_leader_has_not_heard_of() -> None:
    group = Targets()
    for command in ("node 1 2 3 expect=3", "bond all", "deliver", "run 5", "submit 1 x"):
        group.execute(command)
    for command in ("deliver persist=1 1>2 1>3 persist=2 persist=3", "deliver 2>1 3>1", "drop all"):
        group.execute(command)
    commits = [
        node.core.view.commit_index for node in group.nodes.values() if node.core is not None
    ]
    assert commits == [3, 2, 2]
    for command in ("crash 1", "run 10", "submit 2 y", "submit 3 z", "deliver"):
        group.execute(command)
    assert group.targets == {("n2", 4), ("n3", 4)}, "the new leader's no-op, and no later command"
