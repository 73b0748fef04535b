"""Convert the spec of a machine's version and schema."""

from msgspec.structs import replace

from mosaik.admin.convert.deleted import read_deleted
from mosaik.admin.convert.description import describe_unchanged
from mosaik.admin.convert.old_formats import Inconvertible, OldSpec, read_contents
from mosaik.admin.convert.tags import with_new_tags
from mosaik.admin.convert.times import Times
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.primitives.machine_spec import MAX_SPEC_BYTES, MachineSpec, has_room
from mosaik.replica.bonds.versions import SUPPORTED
from mosaik.schema.calls.tree import Tree
from mosaik.schema.contents import SpecContents
from mosaik.schema.spec import with_contents
from mosaik.schema.wire import Deleted


def convert_spec(old: OldSpec, definition: Definition | None = None) -> MachineSpec:
    """Convert the spec of a plain `StateMachine`, or else that of the `Machine` with this definition."""
    protocol = SUPPORTED.highest  # Every member of the new cluster runs this release.
    if definition is None:
        return MachineSpec(old.version, old.signature, old.schema, protocol)
    contents = with_new_tags(read_contents(old))
    schema = describe_unchanged(definition, old.version, dict(old.schema), contents)
    deleted = read_deleted(contents.deleted_arguments)
    times = Times(Tree(schema, deleted))
    arguments = {
        path: times.in_default(path, it) for path, it in contents.defaults.arguments.items()
    }
    deleted = {
        path: {key: _with_new_default(it, f"{path}.{key}", times) for key, it in parts.items()}
        for path, parts in deleted.items()
    }
    defaults = replace(contents.defaults, arguments=arguments)
    history = replace(contents.history, deleted_arguments=deleted)
    spec = MachineSpec(old.version, old.signature, protocol=protocol)
    spec = with_contents(spec, SpecContents(schema, defaults, history, contents.revision))
    if not has_room(spec):
        raise Inconvertible(
            f"the description of {definition.name} exceeds {MAX_SPEC_BYTES >> 10} KiB. Under 0.12.0, "
            "remove the commands and queries that are no longer needed, or move some to another machine"
        )
    return spec


def _with_new_default(deleted: Deleted, path: str, times: Times) -> Deleted:
    mark = deleted.slot.retired
    assert mark is not None
    mark = replace(mark, default=times.in_default(path, mark.default))
    return replace(deleted, slot=replace(deleted.slot, retired=mark))
