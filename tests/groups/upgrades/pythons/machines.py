"""Machines with negative flags, and with text that only some versions of Python can print."""

import enum
from dataclasses import dataclass
from typing import Literal

import msgspec

from mosaik import Machine, Table, command, query
from mosaik.machines import Map


class Reaction(enum.Enum):
    ACCENT = "é"
    UNICODE_15 = "\U0001fa77"
    UNICODE_17 = "\U0001faea"


class Access(enum.IntFlag):
    READ = 1
    WRITE = 2
    RUN = 4
    NOT_READ = ~READ
    ALL = ~0


class Mode(enum.Flag):
    ONE = 1
    TWO = 2
    BOTH = ~0


@dataclass
class Post:
    reaction: Reaction
    access: Access
    mode: Mode
    mark: Literal["é", "z", "\U0001fa77", "\U0001faea"] = "\U0001faea"


class Chat(Machine, name="chat"):
    posts: Table[int, Post]
    counts: dict[Access, int] = {}
    modes: dict[Mode, int] = {}
    table: Table[Access, int]
    seen: set[Mode] = set()
    default: Access = Access.ALL

    @command
    def post(self, key: int, post: Post) -> Post:
        self.posts[key] = post
        self.counts[post.access] = self.counts.get(post.access, 0) + 1
        self.modes[post.mode] = self.modes.get(post.mode, 0) + 1
        self.table[post.access] = self.table.get(post.access, 0) + 1
        self.seen.add(post.mode)
        return post

    @query
    def listed(self) -> list[Post]:
        return [*self.posts.values()]

    @query
    def tallies(self, access: Access, mode: Mode) -> list[int]:
        """Return the three counts of these keys, and the number of keys in all containers."""
        keys = sum(map(len, (self.counts, self.modes, self.table, self.seen)))
        return [self.counts[access], self.modes[mode], self.table[access], keys]


class Tagged(msgspec.Struct, frozen=True, tag="é\U0001faea"):
    reaction: Reaction


def reactions():
    return Map(str, Tagged | None)


def permissions():
    return Map(Access, Mode)
