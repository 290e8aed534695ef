"""The arguments and the results of calls."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal, NamedTuple

Value = str | bytes
Steps = Sequence[Mapping[str, object]]
Names = str | Iterable[str]


@dataclass(frozen=True)
class Entry:
    key: str
    value: bytes
    revision: int
    created: int
    version: int
    lease: str | None

    @property
    def text(self) -> str:
        return self.value.decode()


class Event(NamedTuple):
    """A change of one key. A delete has an empty value, and 0 in `created` and `version`."""

    type: Literal["put", "delete"]
    key: str
    value: bytes
    revision: int
    created: int
    version: int
    lease: str | None
    time: datetime | None
    user: str | None
    # The version before this change, if the watch has asked for it.
    prev: Entry | None
    # True if further events of the same revision follow.
    more: bool

    @property
    def text(self) -> str:
        return self.value.decode()


class _Page(NamedTuple):
    entries: list[Entry]
    revision: int


class Listing(_Page):
    """Unpacks as `entries, revision`."""

    # The argument `next` for the following page, or None after the last one.
    next: str | None = None


class Committed(NamedTuple):
    revision: int
    results: list[Any]


class Copied(NamedTuple):
    """The result of a copy or a move. The counts are keys of the destination."""

    revision: int
    created: int
    updated: int
    deleted: int


@dataclass(frozen=True)
class State:
    # The folder at `revision`. The mapping changes when you take the next state.
    keys: Mapping[str, bytes]
    # 0 until the folder was read.
    revision: int
    # Why the store may have moved on, or None if the state is current.
    stale: str | None
    # The revision of each key, for `if_revision`. It changes together with `keys`.
    revisions: Mapping[str, int] = field(default_factory=dict, repr=False, compare=False)
