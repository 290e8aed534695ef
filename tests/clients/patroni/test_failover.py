"""Kills the leader of three revgate members while Patroni fails over between three PostgreSQL servers."""

import contextlib
import glob
import json
import os
import sys
import time

import psycopg
import pytest
from support import until

from kit import launcher
from kit.client import RequestFailed, b64, fetch_json, unb64

# The smallest TTL that Patroni accepts.
TTL_SECONDS = 20
WAIT_SECONDS_MAX = 120
# PostgreSQL refuses to run as root. The PID namespace kills PostgreSQL together with Patroni, like a crash of their machine.
UNSHARE = ["unshare", "--map-user=65534", "--map-group=65534", "--ipc", "--pid", "--kill-child", "--mount-proc"]


def free_address():
    return f"127.0.0.1:{launcher.free_port()}"


def wait(condition, what):
    return until(condition, what, seconds=WAIT_SECONDS_MAX)


class Member(launcher.Member):
    def post(self, path, body):
        """Returns the response, or None if the request fails."""
        with contextlib.suppress(RequestFailed):
            return fetch_json(f"{self.url}/v3/{path}", "POST", body, seconds=10)

    def is_leader(self):
        status = self.post("maintenance/status", {})
        return status and status.get("leader") == status["header"]["member_id"]

    def read(self, key):
        """Returns the value of a key of Patroni, or None if the key is missing."""
        found = wait(lambda: self.post("kv/range", {"key": b64(f"/service/test/{key}")}), "a read succeeds").get("kvs")
        return found and unb64(found[0]["value"]).decode()


class Database:
    def __init__(self, spawn, work, name, members):
        self.name, self.address, api = name, free_address(), free_address()
        settings = {"ttl": TTL_SECONDS, "loop_wait": 2, "retry_timeout": 8, "synchronous_mode": True, "synchronous_node_count": 2}
        (work / f"{name}.yaml").write_text(json.dumps({
            "scope": "test",
            "name": name,
            "etcd3": {"hosts": [f"{launcher.HOST}:{member.port}" for member in members]},
            "restapi": {"listen": api, "connect_address": api},
            "watchdog": {"mode": "off"},
            "bootstrap": {"dcs": settings, "initdb": ["no-sync", {"encoding": "UTF8"}, {"locale": "C"}]},
            "postgresql": {
                "listen": self.address,
                "connect_address": self.address,
                "bin_dir": max(glob.glob("/usr/lib/postgresql/*/bin")),
                "data_dir": str(work / name),
                "pgpass": str(work / f"{name}.pgpass"),
                "authentication": {"superuser": {"username": "postgres"}, "replication": {"username": "replicator"}},
                "basebackup": {"checkpoint": "fast"},
                "parameters": {"unix_socket_directories": "", "dynamic_shared_memory_type": "mmap"},
            },
        }))
        self.process = spawn(launcher.Process([*UNSHARE, sys.executable, "-m", "patroni", f"{name}.yaml"], work / f"{name}.log", cwd=work))

    def query(self, statement):
        """Returns the rows of the first statement, or None if the server is not available."""
        with contextlib.suppress(psycopg.OperationalError):
            with psycopg.connect(f"postgresql://postgres@{self.address}", autocommit=True, connect_timeout=5) as connection:
                cursor = connection.execute(statement)
                return cursor.fetchall() if cursor.description else []


def primary_of(databases):
    primaries = [database for database in databases if database.query("SELECT pg_is_in_recovery()") == [(False,)]]
    assert len(primaries) <= 1, "two servers accept writes"
    return primaries and primaries[0]


@pytest.fixture
def spawn():
    """Returns a function that starts a process for the duration of the test."""
    with contextlib.ExitStack() as resources:
        yield lambda process: resources.enter_context(contextlib.closing(process)).start()


@pytest.mark.parametrize("moment", ["the primary crashes", "the leader key expires", "a replica takes the leader key"])
def test_one_replica_takes_over_with_all_rows(spawn, tmp_path, moment):
    members = [Member([os.environ["REVGATE"], "serve"], tmp_path / f"member{number}") for number in range(3)]
    launcher.form_cluster(members)
    for member in members:
        spawn(member)
    wait(lambda: any(map(Member.is_leader, members)), "revgate has a leader")
    databases = [Database(spawn, tmp_path, f"database{number}", members) for number in range(3)]
    # Both replicas must be synchronous, so that both compete for the leader key.
    wait(lambda: "," in (json.loads(members[0].read("sync") or "{}").get("sync_standby") or ""), "both replicas are synchronous")
    old = primary_of(databases)
    assert old.query("CREATE TABLE numbers AS SELECT generate_series(1, 1000)") == []

    old.process.kill()
    crashed = time.monotonic()
    databases.remove(old)
    if moment == "the leader key expires":
        wait(lambda: members[0].read("leader") != old.name, moment)
    elif moment == "a replica takes the leader key":
        wait(lambda: members[0].read("leader") not in (old.name, None), moment)
    leader = wait(lambda: next(filter(Member.is_leader, members), None), "revgate has a leader")
    leader.kill()
    members.remove(leader)

    new = wait(lambda: primary_of(databases), "a replica is promoted")
    assert new.query("INSERT INTO numbers VALUES (0)") == []
    print(f"\nleader killed when {moment}: PostgreSQL committed a write {time.monotonic() - crashed:.1f} s after the crash")
    for database in databases:
        wait(lambda: database.query("SELECT count(*) FROM numbers") == [(1001,)], f"{database.name} has all rows")
    history = wait(lambda: members[0].read("history"), "Patroni has recorded the failover")
    assert len(json.loads(history)) == 1
    assert primary_of(databases) is new and [member.read("leader") for member in members] == [new.name] * 2
