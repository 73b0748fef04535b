"""One step of a *bulk correction*, which makes the same edit in many rows that meet some conditions.

Theory of operation
-------------------
The operator has the ids of the rows that met the conditions when it counted them, and sends the next of them
in each step. A step is a `Correct` command, so it needs the same proof, and has an idempotency key. In place
of a preview's hash, the conditions say whether a row may still be edited.

The leader corrects one row after the other, each as if it were alone, until a few milliseconds have passed.
Its result says how far it came. Only effects are logged, so a step can be cut by the clock. The group keeps
nothing between two steps, so an operator that stops leaves no work behind.
"""

import time
from collections.abc import Generator, MutableMapping, MutableSet
from contextlib import contextmanager, nullcontext
from functools import lru_cache
from operator import length_hint
from typing import Any, Final

import msgspec

from mosaik.errors import CommandFailed, ConfigError, MosaikError, Rejected
from mosaik.machines.machine.declarations.state import Attribute, DeclaredState
from mosaik.machines.machine.evaluation.row_edits import (
    RowEditor,
    entry_types,
    find_attribute,
    has_secret,
    is_same,
    name_row,
    refusing,
    row_refusal,
)
from mosaik.machines.machine.evaluation.transaction import Transaction
from mosaik.machines.machine.inspection.attributes import Attributes
from mosaik.machines.machine.inspection.conditions import RowFilter
from mosaik.machines.machine.rows.store import Rows
from mosaik.machines.machine.views.view import ContainerView, elements_of
from mosaik.primitives.machine_spec import MachineSpec
from mosaik.protocol.operators.step_messages import MAX_STEP_ROWS, Step, StepResult
from mosaik.state_machine.protocol.calls import describe_error, text_of

#: The CPU time after which a step begins no further row. Other commands wait for about so long.
STEP_SECONDS: Final = 0.05
#: On a busy host, a step also ends once so many times as long has passed.
_OVERRUN: Final = 3
#: A step ends before its changed rows exceed about so many bytes, unless it has only one.
_STEP_BYTES: Final = 1 << 20
#: A preview ends after so many changed rows.
_PREVIEWED_ROWS: Final = 3


def run_step(
    transaction: Transaction,
    state: DeclaredState,
    spec: MachineSpec,
    machine: Any,
    step: Step,
    *,
    is_preview: bool,
) -> StepResult:
    """Correct the first rows of a step within a running command, and return how many those were."""
    attribute, access = find_attribute(state, step.attribute), transaction.access
    name = next(name for name, it in state.attributes.items() if it is attribute)
    held = transaction.get(name)
    if attribute.index is not None:
        raise Rejected(f"{step.attribute} is an index; correct the rows that it points to")
    is_set = issubclass(held.__class__, MutableSet)
    if not (is_set or issubclass(held.__class__, MutableMapping)) or not isinstance(
        held, ContainerView
    ):
        raise Rejected(f"{step.attribute} has no row per key, as a dict, a Table or a set has")
    if is_set and step.fields is not None:
        raise Rejected(f"{step.attribute} is a set, whose items have no value to change")
    elements, stored = elements_of(held), _reader(spec).with_rows(access.rows)
    try:
        wanted = RowFilter(stored, name, step.conditions)
    except ConfigError as error:  # The schema has changed since the rows were counted.
        raise Rejected(str(error)) from None
    with refusing(attribute, None, None):
        _, of = entry_types(attribute.of)
    hook, hides_errors = machine.__class__.on_correction, has_secret(attribute.of)
    # Only the base class defines the hook that does nothing. Without another, nothing sees the old values.
    has_hook = sum("on_correction" in vars(it) for it in machine.__class__.__mro__) > 1
    editor = RowEditor(reuses_parts=not has_hook)

    def encode(value: Any) -> Any:
        return access.codec.encode(value, step.attribute, access.check)[0]

    visited = changed = unchanged = size = 0
    added = sum(map(len, (step.fields or {}).values()))
    started, cpu_started = time.perf_counter(), time.thread_time()
    for row_id in msgspec.msgpack.decode(step.ids)[:MAX_STEP_ROWS]:
        used = max(time.thread_time() - cpu_started, (time.perf_counter() - started) / _OVERRUN)
        if (visited and used > STEP_SECONDS) or (is_preview and changed >= _PREVIEWED_ROWS):
            break
        sort_key = elements.rows.find(row_id) if elements.rows.is_indexed else row_id
        # The conditions test stored rows, so what `on_correction` may have changed must be stored first.
        if changed and (
            elements.origin is None
            or elements.decoded(sort_key) is not None
            or transaction.get(name) is not held
        ):
            break
        found = [] if sort_key is None else [*stored.elements(name, [sort_key])]
        row_size = added + sum(length_hint(value) for _, _, value in found)
        if changed and size + row_size > _STEP_BYTES:
            break
        visited += 1
        if not any(wanted.matches(key, value) for _, key, value in found):
            continue
        key_cell = elements.row(sort_key)[0]
        key = elements.key(key_cell)
        before = key if is_set else elements.get(sort_key)
        with refusing(attribute, key, step.fields), _naming(attribute, key):
            after = None if step.fields is None else editor.edited(before, of, step.fields)
        if step.fields is None:
            elements.delete(sort_key)
        elif is_same(before, after, step.fields, encode):
            unchanged += 1
            continue
        else:
            elements.put(sort_key, key_cell, after)
        changed, size = changed + 1, size + row_size
        if has_hook:
            hiding = refusing(attribute, key, step.fields) if hides_errors else nullcontext()
            with _naming_failure(attribute, key), hiding, _naming(attribute, key):
                hook(machine, step.attribute, key, before, after)
    return StepResult(visited, changed, unchanged)


@lru_cache(maxsize=4)
def _reader(spec: MachineSpec) -> Attributes:
    """Return a decoder that outlasts a step, because it takes many rows to learn their structure."""
    return Attributes(Rows(), spec)


@contextmanager
def _naming(attribute: Attribute, key: object) -> Generator[None]:
    """Add the row to the application's own rejection, because the operator has not named that row."""
    try:
        yield
    except Rejected as error:
        raise row_refusal(attribute, key, text_of(error)) from None


@contextmanager
def _naming_failure(attribute: Attribute, key: object) -> Generator[None]:
    """Add the row to an exception of `on_correction`. The leader's log still gets the traceback."""
    try:
        yield
    except MosaikError:
        raise
    except Exception as error:
        text = f"on_correction failed for {name_row(attribute, key)}: {describe_error(error)}"
        raise CommandFailed(text) from error
