"""Convert the record of a machine's version and schema."""

from msgspec.structs import replace

from mosaik.admin.convert.deleted import read_deleted
from mosaik.admin.convert.description import describe_unchanged
from mosaik.admin.convert.old_formats import Inconvertible, OldRecord, read_contents
from mosaik.admin.convert.tags import with_new_tags
from mosaik.admin.convert.times import Times
from mosaik.groups.bonds.versions import SUPPORTED
from mosaik.machines.machine.declarations.definition import Definition
from mosaik.primitives.machine_record import MAX_RECORD_BYTES, MachineRecord, has_room
from mosaik.schema.calls.tree import Tree
from mosaik.schema.contents import Recorded
from mosaik.schema.recorded import with_contents
from mosaik.schema.wire import Deleted


def convert_record(old: OldRecord, definition: Definition | None = None) -> MachineRecord:
    """Convert the record of a plain `StateMachine`, or else that of the `Machine` with this definition."""
    protocol = SUPPORTED.highest  # Every member of the new cluster runs this release.
    if definition is None:
        return MachineRecord(old.version, old.signature, old.schema, protocol)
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
    record = MachineRecord(old.version, old.signature, protocol=protocol)
    record = with_contents(record, Recorded(schema, defaults, history, contents.revision))
    if not has_room(record):
        raise Inconvertible(
            f"the description of {definition.name} exceeds {MAX_RECORD_BYTES >> 10} KiB. Under 0.12.0, "
            "remove the commands and queries that are no longer needed, or move some to another machine"
        )
    return record


def _with_new_default(deleted: Deleted, path: str, times: Times) -> Deleted:
    mark = deleted.slot.retired
    assert mark is not None
    mark = replace(mark, default=times.in_default(path, mark.default))
    return replace(deleted, slot=replace(deleted.slot, retired=mark))
