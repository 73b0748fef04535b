"""Track the arguments and fields that are marked `Retired()` for removal, also after the code deletes them.

Theory of operation
-------------------
A retired argument or field stays in the schema, where its `Part` gets a `Retirement`. Once the log has
recorded that, the part can have only its default.

The application may then delete the part's line from its code. But timers, tasks and older callers still hold
the part, and so do the command hashes of idempotency keys. The recorded `History` therefore keeps the part
permanently, beside the schema on which members agree; see `recorded_calls`. Code without the line drops the
part before it decodes a call.
"""

from functools import lru_cache

from mosaik.machines.schema.calls.tree import Pairs, Part, Tree, Trees
from mosaik.machines.schema.spec import contents_of
from mosaik.machines.schema.wire import Deleted, DeletedParts, forms_within
from mosaik.primitives.machine_spec import MachineSpec


@lru_cache(maxsize=16)
def recorded_trees(spec: MachineSpec) -> Trees:
    """Return the argument trees of the commands and queries in a schema that the log has recorded.

    They include the retired arguments that the code has since deleted.
    """
    contents = contents_of(spec)
    return Trees(contents.calls, contents.history.deleted_arguments)


def recorded_calls(spec: MachineSpec) -> Tree:
    """Return the argument tree of the commands and tasks in a schema that the log has recorded.

    It includes the retired arguments that the code has since deleted.
    """
    return recorded_trees(spec).commands


def deleted_parts(recorded: Tree, code: Tree) -> DeletedParts:
    """Return the retired arguments and fields in ``recorded`` that ``code`` has deleted.

    They are grouped by the path that their call or class has in ``code``.
    """
    found: DeletedParts = {}
    for old, new in Pairs(recorded, code).records:
        for key, part in old.fields.items():
            if part.retired is None or key in new.fields:
                continue
            forms = forms_within([{key: part.slot}], recorded.forms)
            found.setdefault(new.path, {})[key] = part.deleted or Deleted(part.slot, forms)
            for inner, parts in recorded.deleted.items():
                if inner == part.path or inner.startswith((f"{part.path}.", f"{part.path}[")):
                    found[f"{new.path}.{key}{inner.removeprefix(part.path)}"] = parts
    return dict(sorted(found.items()))


def retired_defaults(tree: Tree) -> dict[Part, bytes]:
    """Return the encoded default of each retired argument or field, which is the only value that it may have.

    Empty bytes mean that it must be absent.
    """
    return {part: part.retired.default for part in tree.parts.values() if part.retired is not None}
