"""The errors of a call, and what they mean for a repetition."""

import contextlib
import logging
from collections.abc import Iterator, Mapping
from typing import Any

# Gets the failures of work in the background, which no call can raise.
log = logging.getLogger("revgate")


class RevgateError(Exception):
    """A call has failed. `status` is None without a response. `problem` is the server's whole error object."""

    def __init__(self, code: str, detail: str, status: int | None = None, problem: Any = None) -> None:
        super().__init__(code, detail, status, problem)
        self.code, self.detail, self.status = code, detail, status
        self.problem: Mapping[str, Any] = problem or {}

    def __str__(self) -> str:
        return f"{self.code}: {self.detail}"


class Refused(RevgateError):
    """Nothing was written."""


class WrongPassword(Refused):
    """The client never repeats such a login, because the server slows down further attempts."""


class OutcomeUnknown(RevgateError):
    """The write may or may not have happened. The same call with `idempotency_key` takes effect at most once."""

    # None if the write had no key, so that a repetition is not safe.
    idempotency_key: str | None = None


def stopped(kind: type[RevgateError] = Refused) -> RevgateError:
    return kind("stopped", "the call was stopped, or its client was closed")


def is_temporary(error: RevgateError) -> bool:
    return isinstance(error, OutcomeUnknown) or error.code in ("unreachable", "unavailable", "replaced")


def is_recorded(error: RevgateError) -> bool:
    """Returns True for a refusal that the server records, so that it holds for all attempts with the key."""
    return bool(error.problem) and error.code in ("changed", "exists", "has_lease", "not_a_number", "not_found")


def may_pass(error: RevgateError) -> bool:
    """Returns True if a later attempt may get past this refusal to the result of an earlier one."""
    codes = "unexpected", "unauthenticated", "forbidden", "no_space", "quota_exceeded"
    return error.code in codes and not isinstance(error, WrongPassword)


@contextlib.contextmanager
def unless(*codes: str) -> Iterator[None]:
    """Ends the block after a refusal with one of the codes."""
    try:
        yield
    except Refused as error:
        if error.code not in codes:
            raise
