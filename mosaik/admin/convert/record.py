"""Convert the record of a machine's version and schema."""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec.structs import replace

from mosaik.admin.convert.old_formats import OldRecord
from mosaik.admin.convert.tags import with_new_tags
from mosaik.admin.convert.times import Times
from mosaik.groups.bonds.versions import SUPPORTED
from mosaik.primitives.machine_record import MachineRecord
from mosaik.schema.calls.retired import recorded_calls
from mosaik.schema.recorded import read_record, with_contents
from mosaik.schema.wire import Retirement

#: In the text of mosaik 0.12, starts the path of the item that holds the `Retirement` of a part.
RETIRED_PREFIX: Final = "@retired:"


def convert_record(old: OldRecord) -> MachineRecord:
    """Convert the record of a plain `StateMachine`, or the one that mosaik 0.12 wrote for a `Machine`."""
    protocol = SUPPORTED.highest  # Every member of the new cluster runs this release.
    record = MachineRecord(old.version, old.signature, old.schema, protocol, old.contents.encode())
    if not record.is_of_machine:
        return record
    times, contents = Times(recorded_calls(record)), read_record(record)
    arguments = {
        path: times.in_default(path, it) for path, it in contents.defaults.arguments.items()
    }
    deleted = _convert_retirements(contents.history.deleted_arguments, times)
    contents = replace(
        contents,
        defaults=replace(contents.defaults, arguments=arguments),
        history=replace(contents.history, deleted_arguments=deleted),
    )
    schema = tuple(_convert_retirements(dict(record.schema), times).items())
    return with_contents(replace(record, schema=schema), with_new_tags(contents))


def _convert_retirements(schema: Mapping[str, str], times: Times) -> dict[str, str]:
    """Convert the defaults that the marks of retired arguments hold."""
    converted = dict(schema)
    for key, text in schema.items():
        if key.startswith(RETIRED_PREFIX):
            mark = msgspec.json.decode(text, type=Retirement)
            default = times.in_default(key.removeprefix(RETIRED_PREFIX), mark.default)
            converted[key] = str(replace(mark, default=default))
    return converted
