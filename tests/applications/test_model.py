"""Each check of the model accepts a right outcome, and reports a planted wrong one."""

import math

import model
import pytest
from model import DONE, REFUSED, TTL, UNKNOWN, Change, Entry, FencedWrite, Hit, Sample, View, Write

KEY = Entry("key", "key", created=5, restarted=5)


def lifetime(findings, entries, at, used=0, new_leader=-math.inf):
    """Writes KEY at time 0, and finds `entries` later."""
    lifetimes = model.Lifetimes(findings, slack=0)
    lifetimes.confirm("key", 0, 0, revision=5)
    lifetimes.used["key"] = used
    lifetimes.audit([KEY], 0, 0)
    lifetimes.restart_all(new_leader)
    for entry, lateness in lifetimes.audit(entries, at, at).items():
        lifetimes.is_in_time(entry, lateness)


def counter(findings, history):
    model.check_counter(findings, {1: DONE, 2: UNKNOWN, 4: REFUSED}, {1: 1}, history)


def windows(findings, count, at, unknown=()):
    model.check_windows(findings, [Hit(1, 1, 0, 0), Hit(2, count, at, at)], unknown)


def jobs(findings, put, takes, left):
    model.check_jobs(findings, {"job": put}, [("job", outcome) for outcome in takes], left)


def holders(findings, *second):
    model.check_holders(findings, [FencedWrite(10, 5, "a", "a"), FencedWrite(11, *second)])


def writes(findings, write, revisions):
    model.check_writes(findings, {"value": write}, {"value": revisions})


def views(findings, revision, keys):
    model.check_views(findings, [View(revision, keys)], [Change(2, "key", "up"), Change(4, "key", None)])


def growth(findings, cpu, leases):
    fresh = [Sample(0, 0, 0, 9), Sample(1, 6, 1, 9)]
    aged = [Sample(0, 0, 0, 1), Sample(9, 54, 9, leases), Sample(10, 60, 9 + cpu, leases)]
    model.check_growth(findings, fresh, aged, goal=10)


# The finding, the check, right arguments, and wrong arguments.
CASES = [
    ("a key ended before its TTL", lifetime, ([], TTL), ([], TTL - 0.1)),
    ("a key ended before its TTL", lifetime, ([KEY], 1), ([KEY._replace(created=6)], 1)),
    ("a key outlived its TTL", lifetime, ([KEY], TTL + 0.5), ([KEY], TTL + 0.6)),
    ("a key outlived its TTL", lifetime, ([KEY], 99, math.inf), ([KEY], 99, 90)),
    ("a key outlived its TTL", lifetime, ([KEY], TTL + 3.5, 0, 2), ([KEY], TTL + 3.6, 0, 2)),
    ("an addition was doubled", counter, ([1, 3],), ([1, 3, 5],)),
    ("a counter changed without an addition", counter, ([1],), ([1, 5],)),
    ("an addition was lost or misreported", counter, ([1],), ([2],)),
    ("an addition was lost or misreported", counter, ([1, 3],), ([2, 3],)),
    ("a count fell within its window", windows, (1, TTL), (1, TTL - 0.1)),
    ("a count rose too far", windows, (3, 1, [0.5]), (3, 1, [1.5])),
    ("a job was handed out twice", jobs, (DONE, [DONE, UNKNOWN], []), (DONE, [DONE, DONE], [])),
    ("a job was handed out twice", jobs, (DONE, [UNKNOWN], ["job"]), (DONE, [DONE], ["job"])),
    ("a job appeared without a put", jobs, (UNKNOWN, [], ["job"]), (REFUSED, [], ["job"])),
    ("a job was lost", jobs, (DONE, [UNKNOWN], []), (DONE, [REFUSED], [])),
    ("a holder was not first in the queue", holders, (6, "b", "b"), (6, "b", "a")),
    ("a lock had two holders", holders, (5, "a", "a"), (4, "b", "b")),
    ("a lock had two holders", holders, (6, "b", "b"), (5, "b", "b")),
    ("a write was applied twice", writes, (Write(UNKNOWN), [5]), (Write(UNKNOWN), [5, 6])),
    ("a write was applied twice", writes, (Write(DONE, 6), [6]), (Write(DONE, 6), [5, 6])),
    ("a refused write was applied", writes, (Write(REFUSED), []), (Write(REFUSED), [5])),
    ("a write was lost", writes, (Write(UNKNOWN), []), (Write(DONE, 5), [])),
    ("a write was lost", writes, (Write(DONE, 5), [5]), (Write(DONE, 5), [6])),
    ("a view differs from the store", views, (3, {"key": ("up", 2)}), (3, {"key": ("up", 3)})),
    ("a view differs from the store", views, (4, {}), (4, {"key": ("up", 2)})),
    ("a view differs from the store", views, (1, {}), (2, {})),
    ("operations became more expensive", growth, (1.15, 9), (1.25, 9)),
    ("leases piled up", growth, (1, 13), (1, 14)),
]


@pytest.mark.parametrize(("kind", "check", "right", "wrong"), CASES)
def test_reports_only_the_wrong_outcome(kind, check, right, wrong):
    findings = model.Findings()
    check(findings, *right)
    assert not findings
    check(findings, *wrong)
    assert list(findings) == [kind]
