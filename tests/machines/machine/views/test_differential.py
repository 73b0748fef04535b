"""Random statements run on views and on real containers, and must give the same values and errors."""

# pyright: reportPrivateUsage=false

import copy
import json
import pickle
from collections import Counter, OrderedDict, defaultdict, deque
from functools import cache, partial
from pathlib import Path
from random import Random
from types import CodeType, SimpleNamespace
from typing import Any, Final
from uuid import UUID

import pytest

from mosaik import Rejected, Table
from mosaik.machines.machine.rows import collection, paged, store
from mosaik.machines.machine.rows.pool import PagePool
from mosaik.primitives.page_file import PageFile
from tests.machines.machine.evaluation.replicas import Replicas
from tests.state_machine.values.everyday import Plan, describe

# In these, `a` and `b` are two attributes, `k` is a key, `v()` a new value, `i` an index, and `o` another
# container of the same class.
READS: Final = """len(a); bool(a); k in a; a; a.copy(); copy.copy(a); copy.deepcopy(a); a == b; a != o; o == a
a == a.copy(); pickle.loads(pickle.dumps(a)); isinstance(a, type(o)); hash(a); a == 1; a < o; o <= a; a >= b
a > o; a | o; o | a; a | b; a & o; o & a; a - o; o - a; a + o; o + a; a + b; a ^ o; o ^ a; type(o)(a)"""
WRITES: Final = """a.clear(); self.a, self.b = b, a; self.a = o; r, self.a = a, o; self.b, self.a = a, o
self.a |= o; self.a -= o; self.a += o; self.a ^= o; self.a = a"""
MAP_READS: Final = """a[k]; a.get(k); a.get(k, 5); list(a); list(reversed(a)); list(a.items()); {**a}; repr(a)
list(a.values()); v() in a.values(); (k, v()) in a.items(); len(a.keys() & o.keys()); a[[]]; a == dict(a)"""
MAP_WRITES: Final = """a[k] = v(); a[k] = v(); b[k] = v(); del a[k]; a.pop(k); a.pop(k, 0); a.popitem()
a.setdefault(k, v()); a.update(o); b.update(o); a.update(x=v()); a[k].append(i); a[k] += 1; b[k] = a.pop(k)
a[k] = a.pop(k); [a.pop(x) for x in a]; [x.append(1) for x in a.values() if type(x) is list]
[(x, k in a and a.__setitem__(k, v())) for x in a.values()]"""
RANGES: Final = """a.delete_range(stop=k, limit=i); a.delete_range(after=k, reverse=True, limit=2)
a.delete_range(prefix=k); a.delete_range(start=k, stop='b')
[(x, a.delete_range(after=x, limit=1)) for x in a]"""
DICT_READS: Final = f"{MAP_READS}; list(reversed(a.items())); repr(a.keys()); a.fromkeys('ab')"
SET_READS: Final = """a.union(o, b); a.intersection(o, b); a.difference(o); a.symmetric_difference(o)
a.issubset(o); a.issuperset(o); a.isdisjoint(o); frozenset(o) - a; frozenset(o) & a; a | [1]; [1] - a"""
SET_WRITES: Final = """a.add(k); b.add(k); a.discard(k); a.remove(k); a.update(o, b); a.difference_update(a)
a.intersection_update(o, b); a.symmetric_difference_update(b); self.a &= o; self.a |= [1]; a.add([])"""
DEQUE_READS: Final = """a[i]; a[1:]; list(a); list(reversed(a)); a.count(v()); a.index(v()); a.maxlen; repr(a)
a.index(v(), i, -1); a * 2; 2 * a"""
DEQUE_WRITES: Final = """a.append(v()); a.appendleft(v()); a.extend(o); b.extend(o); a.extendleft(o); a.pop()
a.popleft(); a.insert(i, v()); del a[i]; a[i] = v(); a.remove(v()); a.rotate(i); a.reverse(); a[i].append(1)
b.append(a.popleft()); [a.append(1) for x in a]; self.a *= 0; self.a *= 1"""

KINDS: Final[dict[str, tuple[Any, Any, str, str]]] = {
    "dict": (dict[str, Plan], {}, DICT_READS, MAP_WRITES),
    "dict with a default": (dict[str, Any], {"a": [1], "b": 2}, DICT_READS, MAP_WRITES),
    "OrderedDict": (
        OrderedDict[str, Any],
        OrderedDict(),
        DICT_READS,
        f"{MAP_WRITES}; a.move_to_end(k); a.move_to_end(k, last=False); a.popitem(last=False)",
    ),
    "defaultdict": (defaultdict[str, Any], defaultdict[str, Any](list), DICT_READS, MAP_WRITES),
    "Counter": (
        Counter[str],
        Counter(),
        f"{DICT_READS}; a.total(); a.most_common(2); a.most_common(); list(a.elements()); +a; -a",
        f"{MAP_WRITES}; a.update('aab'); a.subtract(o); a.update(a); self.a &= b; self.a += b",
    ),
    "Table": (
        Table,  # The keys are of all kinds, and a declared kind would limit the bounds.
        Table(),
        f"{MAP_READS}; list(a.range(start=k, limit=3)); list(a.range(stop=k, reverse=True))",
        f"{MAP_WRITES}; [a.pop(x) for x, _ in a.range(start=k, reverse=True, limit=4)]; {RANGES}",
    ),
    "set": (set[str], set(), SET_READS, SET_WRITES),
    "deque": (deque[Any], deque(), DEQUE_READS, DEQUE_WRITES),
    "bounded deque": (deque[Any], deque([1], 5), DEQUE_READS, DEQUE_WRITES),
}
KEYS: Final = (*"abé", "\udc80", b"a", 0, 1, 2**70, -1.5, None, (1, "a"), UUID(int=1), Plan.FREE)
#: Python does not say which of two equal items an operation on sets keeps.
EQUAL_KEYS: Final = (True, 1.0, -0.0, float(2**70), (1.0, "a"))
VALUES: Final[tuple[Any, ...]] = (0, 0.0, -0.0, False, None, "é", b"", 2**70, (1,), [], [1], [[2]])


@cache
def compiled(statement: str) -> CodeType:
    is_statement = statement.startswith(("self.", "del ", "r, ")) or "] = " in statement
    return compile(
        statement if is_statement or "+=" in statement else f"r = {statement}", "", "exec"
    )


def perform(kind: str, statements: list[str], seed: float, state: Any) -> list[str]:
    random, outcomes = Random(seed), list[str]()
    keys = KEYS if kind == "set" else KEYS + EQUAL_KEYS

    def value() -> Any:
        return (
            random.randrange(-1, 4) if kind == "Counter" else copy.deepcopy(random.choice(VALUES))
        )

    for statement in statements:
        other = copy.deepcopy(KINDS[kind][1])
        items = {key: value() for key in random.sample(keys, random.randrange(10))}
        _ = other.extend(items.values()) if "deque" in kind else other.update(items)
        names = {"self": state, "a": state.a, "b": state.b, "o": other, "v": value, "r": None}
        names |= {"k": random.choice(keys), "i": random.randrange(-7, 8)}
        names |= {"copy": copy, "pickle": pickle}
        try:
            exec(compiled(statement), names)
        except (AttributeError, LookupError, RuntimeError, TypeError, ValueError) as error:
            names["r"] = type(error)
        outcomes.append(f"{statement} -> {describe(names['r'])}")
    return outcomes


def compare(kind: str, rounds: int, pool: PagePool | None = None) -> None:
    of, default, *own = KINDS[kind]
    reads, writes = (
        f"{common}\n{more}\n{more}".replace("\n", "; ").split("; ")
        for common, more in zip((READS, WRITES), own, strict=True)
    )
    random = Random(kind)
    replicas = Replicas(a=(of, default), b=(of, default), declared=(Plan | None, None))
    replicas.runner.next_pool = pool
    replicas.restore(replicas)
    model = SimpleNamespace(a=copy.deepcopy(default), b=copy.deepcopy(default))
    seen: list[str] = []

    def body(script: Any, error: Exception | None, machine: Any) -> None:
        seen[:] = script(machine)
        if error is not None:
            raise error

    for _ in range(rounds):
        script = partial(perform, kind, random.choices(reads + writes * 2, k=5), random.random())
        error = random.choice([None] * 5 + [Rejected(), OSError()])
        done = replicas.run(partial(body, script, error))
        assert done.error in (None, error)
        assert seen == script(model if error is None else copy.deepcopy(model))
        script = partial(perform, kind, ["a", "b", *random.choices(reads, k=3)], random.random())
        assert replicas.read(script) == script(copy.deepcopy(model))
        if random.random() < 0.1:
            replicas.restore(replicas)


@pytest.fixture(autouse=True)
def small_leaves(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(collection, "_LEAF_ROWS", 3)
    monkeypatch.setattr(collection, "_SHARDS", 3)
    monkeypatch.setattr(store, "_CHUNK_ROWS", 5)


@pytest.mark.slow
@pytest.mark.parametrize("kind", KINDS)
def test_view_answers_as_the_real_container(kind: str) -> None:
    compare(kind, 300)


@pytest.mark.slow_variants
@pytest.mark.parametrize("kind", KINDS)
def test_view_of_tiny_pages_answers_as_the_real_container(
    kind: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(paged, "_PAGE_BYTES", 100)
    monkeypatch.setattr(paged, "_FEW_ROWS", 1)
    pool = PagePool(PageFile(tmp_path / "pages", None), 2000)
    compare(kind, 150, pool)
    assert pool.evicted


@pytest.mark.slow
def test_defaultdict_answers_as_the_real_one_in_a_long_run() -> None:
    compare("defaultdict", 3000)


def test_json_refuses_a_view_instead_of_writing_an_empty_object() -> None:
    replicas = Replicas(a=(dict[str, int], {"a": 1}))
    assert replicas.read(lambda it: json.dumps(it.a.copy())) == '{"a": 1}'
    with pytest.raises(TypeError, match="pass its copy"):
        replicas.read(lambda it: json.dumps(it.a))
    assert "copy()" in str(replicas.run(lambda it: json.dumps(it.a)).effects.result)


def test_set_iterates_and_pops_in_sorted_order() -> None:
    items = [("a", 9), ("a", 10), ("aa", -1), ("b", 0)]
    replicas = Replicas(a=(set[tuple[str, int]], set[Any]()))
    replicas.changes(f"self.a = {set(items)}; assert list(self.a) == {items}")
    replicas.changes(f"assert list(self.a) == [self.a.pop() for _ in range(4)] == {items}")
