"""`mosaik recover` on pruned logs: the chosen log keeps its state, or nothing changes."""

from contextlib import closing
from pathlib import Path

import pytest

from mosaik.admin.force_new import apply
from mosaik.admin.force_new.apply import apply_plan
from mosaik.admin.force_new.plan import make_plan
from mosaik.cli import main
from mosaik.errors import InvalidSnapshot, SnapshotUnavailable
from mosaik.primitives.hard_state import WriteBatch
from mosaik.storage import open_storage
from tests.cli.pruned import CLUSTER_ID, LAST, TIME_MS, Node, spoil
from tests.cli.stores import corrupt_entries, run_json
from tests.storage.support import hard

Capsys = pytest.CaptureFixture[str]


@pytest.mark.slow
@pytest.mark.parametrize(("pruned", "snapshots"), [(40, (40, 60)), (LAST, (LAST,))])
def test_apply_rewrites_chosen_snapshot_and_deletes_the_others(
    tmp_path: Path, pruned: int, snapshots: tuple[int, ...]
) -> None:
    chosen, other = Node(tmp_path / "a").fill(pruned, snapshots), Node(tmp_path / "b").fill(last=90)
    plan = make_plan([other.url, chosen.url])
    assert len(plan.lost_voters) == 3, "the configuration is known only from the snapshot"
    assert apply_plan(plan, chosen.url)
    assert apply_plan(plan, other.url)
    ref = chosen.check()
    assert ref.metadata.cluster_id != CLUSTER_ID
    assert [file.name for file in chosen.files()] == [ref.name]
    assert not other.files()
    with chosen.log() as log:
        assert log.hard_state.configs == (1, LAST + 1)
        assert [entry.time_ms for entry in log.get_range(LAST + 1, LAST + 1)] == [TIME_MS]


@pytest.mark.slow
def test_interrupted_apply_leaves_old_snapshot_and_can_be_repeated(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupt(*_: object, **__: object) -> None:
        raise KeyboardInterrupt

    node = Node(tmp_path / "a").fill()
    before, plan = node.check(), make_plan([node.url])
    with monkeypatch.context() as patch:
        patch.setattr(apply, "start_new_cluster", interrupt)
        with pytest.raises(KeyboardInterrupt):
            apply_plan(plan, node.url)
    assert node.check() == before
    assert apply_plan(plan, node.url)
    assert [file.name for file in node.files()] == [node.check().name]


@pytest.mark.slow
def test_plan_refuses_to_choose_shorter_log_for_lack_of_snapshot(tmp_path: Path) -> None:
    longer, shorter = (
        Node(tmp_path / "a", tmp_path / "far").fill(),
        Node(tmp_path / "b").fill(last=90),
    )
    with pytest.raises(SnapshotUnavailable, match=r"most up-to-date log.*--snapshots URL"):
        make_plan([longer.url, shorter.url])
    plan = make_plan([longer.url, shorter.url], snapshots=[f"file://{tmp_path}/far"])
    assert plan.chosen == longer.url
    equal = Node(tmp_path / "c").fill()
    assert make_plan([longer.url, equal.url]).chosen == equal.url


@pytest.mark.slow
def test_apply_falls_back_to_older_snapshot_and_refuses_without_one(tmp_path: Path) -> None:
    node = Node(tmp_path / "a").fill()
    plan, older = make_plan([node.url]), node.files()[0]
    intact = older.read_bytes()
    spoil("corrupt", *node.files())
    with pytest.raises(InvalidSnapshot, match="exist only in its snapshot"):
        apply_plan(plan, node.url)
    older.write_bytes(intact)
    assert apply_plan(plan, node.url)
    assert node.check().last_included.index == 40


@pytest.mark.slow
@pytest.mark.parametrize("how", ["missing", "corrupt"])
def test_repair_replaces_unusable_snapshot_from_another_store(
    tmp_path: Path, how: str, capsys: Capsys
) -> None:
    node = Node(tmp_path / "a").fill(last=90)
    spoil(how, *node.files())
    # These snapshots would leave a gap before or after the log.
    unfit = Node(tmp_path / "b").fill(30, (39, 95))
    result, _ = run_json(capsys, "recover", "repair", node.url, unfit.url, status=1)
    assert "up to entry 60 is unusable" in result["remaining"][0]["reason"]
    fit = Node(tmp_path / "c").fill(70, (70,))
    assert run_json(capsys, "recover", "repair", node.url, fit.url)[0]["snapshot"] == 70
    assert node.check().last_included.index == 70
    assert main(["log", "verify", node.url]) == 0


@pytest.mark.slow
@pytest.mark.parametrize(("corrupt", "pruned"), [(50, 60), (65, 70)], ids=["own", "another's"])
def test_repair_covers_entry_that_others_pruned_with_snapshot(
    tmp_path: Path, corrupt: int, pruned: int
) -> None:
    node, other = Node(tmp_path / "a").fill(), Node(tmp_path / "b").fill(pruned, (pruned,))
    corrupt_entries(node.directory, corrupt)
    assert main(["recover", "repair", node.url, other.url]) == 0
    assert node.check().last_included.index == pruned
    assert main(["log", "verify", node.url]) == 0
    with node.log() as log:
        assert log.available() == (pruned, LAST)


@pytest.mark.slow_variants
@pytest.mark.parametrize("corrupt", [(65,), (65, 90)], ids=["covered", "one is nowhere"])
def test_repair_covers_pruned_entry_of_replica_that_gave_up(
    tmp_path: Path, corrupt: tuple[int, ...]
) -> None:
    """The other log is shorter, so no leader could send that snapshot."""
    node, other = Node(tmp_path / "a").fill(), Node(tmp_path / "b").fill(70, (70,), last=80)
    with node.log() as log:
        me, before = log.identity, [*log.get_range(71, LAST)]
    corrupt_entries(node.directory, *corrupt)
    with closing(open_storage(node.url, peer=node.peer)) as store:
        assert store.shared.repairs.mark_faulty(me, 65)
        log = store.log(me)
        # Entry 2 stands for an older configuration that the other store's snapshot no longer has.
        log.write(WriteBatch(hard_state=hard(log, term=5, configs=(1, 2))))
    is_complete = 90 not in corrupt
    assert main(["recover", "repair", node.url, other.url]) == (0 if is_complete else 1)
    assert node.check().last_included.index == 70
    with node.log() as log:
        assert [*log.get_range(0, LAST)] == (before if is_complete else [])
        assert log.suspect == (None if is_complete else (71, LAST))
        assert (log.hard_state.term, log.hard_state.configs) == (5, (1,))
