"""Random models and records with times. Many have nearly the same structure, as the rows of a table do."""

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from enum import Enum
from functools import cached_property
from random import Random
from typing import Annotated, Any, Final
from zoneinfo import ZoneInfo

from pydantic import BaseModel, Field, RootModel, TypeAdapter

from mosaik import StoredAs


class Level(Enum):
    LOW = 1
    HIGH = 2


class Visit(BaseModel):
    at: Any = None
    note: Any = ""


class LongVisit(Visit):
    minutes: int = 0


class OpenVisit(Visit, extra="allow"):
    pass


class TypedOpenVisit(Visit, extra="allow"):
    __pydantic_extra__: dict[str, Any] = Field(init=False)  # pyright: ignore[reportIncompatibleVariableOverride]


class PrivateVisit(Visit):
    _seen: int = 1


class RenamedVisit(BaseModel):
    at: Any = None
    note: Annotated[Any, StoredAs("about")] = ""


class FrozenVisit(BaseModel, frozen=True):
    at: Any = None
    note: Any = ""

    @cached_property
    def text(self) -> str:
        return "cached"


class Root(RootModel[Any]):
    pass


@dataclass(frozen=True)
class Stamp:
    at: Any = None
    note: Any = ""


class Moment(datetime):
    pass


RECORDS: Final[tuple[Any, ...]] = (
    Visit,
    LongVisit,
    OpenVisit,
    TypedOpenVisit,
    PrivateVisit,
    RenamedVisit,
    FrozenVisit,
    Stamp,
)
TYPES: Final = (*RECORDS, Root, Level)
_ZONES: Final = [
    None,
    UTC,
    timezone(timedelta(0), "UTC"),
    timezone(timedelta(hours=2)),
    timezone(-timedelta(microseconds=1)),
    ZoneInfo("Europe/Berlin"),
    *(
        TypeAdapter(datetime).validate_python(f"2026-01-01T00:00{it}").tzinfo
        for it in ("Z", "+02:00")
    ),
]


def random_time(random: Random) -> datetime:
    naive = random.choice(["0001-01-01", "2025-10-26T02:30", "9999-12-31T23:59:59.999999"])
    zone = random.choice([UTC, random.choice(_ZONES)])
    return datetime.fromisoformat(naive).replace(tzinfo=zone, fold=random.randrange(2))


def _random_note(random: Random) -> Any:
    if random.random() < 0.1:
        return random_record(random)
    moment = random_time(random)
    one_token: list[Any] = [0, False, -0.0, None, "a", "\ud800", b"a", 2**70, [], ()]
    others = [*Level, [1], moment, moment.timetz(), moment.tzinfo, timedelta(1), Moment(2026, 1, 1)]
    return random.choice(random.choice([one_token, one_token, others]))


def random_record(random: Random) -> Any:
    fields = {"at": random_time(random), "note": _random_note(random)}
    cls = random.choice(RECORDS)
    record = cls(**{name: it for name, it in fields.items() if random.random() < 0.8})
    match random.randrange(16):
        case 0:
            return Root(record)
        case 1:
            return fields["note"], fields["at"]
        case 2:
            return [record, record]
        case 3:
            record.__dict__["at"] = record.__dict__.pop("at")
        case 4 | 5 if cls is FrozenVisit:
            assert record.text
        case 5 if cls is Visit:
            record.model_fields_set.clear()
        case 6 | 7 if cls in (OpenVisit, TypedOpenVisit):
            record.more = _random_note(random)
        case 6 | 7 if cls is PrivateVisit:
            record._seen = 2
        case _:
            pass
    return record
