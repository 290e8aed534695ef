"""Runs examples/embedded.rs as a member of a cluster, and kills another one while it writes: if possible, the leader.

embedded.py REVGATE EXAMPLE_COMMAND...
"""

import contextlib
import sys
import tempfile

from kit.client import Client, until
from kit.launcher import Member, Process, form_cluster

# The command of the example may wait for the lock of another build.
SECONDS_MAX = 900

with tempfile.TemporaryDirectory() as directory, contextlib.ExitStack() as stack:
    members = [Member([sys.argv[1], "serve"], f"{directory}/{name}") for name in ("a", "b", "embedded")]
    form_cluster(members)
    *servers, third = members
    peer_urls = [f"--{flag}={third.peer_url}" for flag in ("listen-peer-urls", "initial-advertise-peer-urls")]
    example = Process([*sys.argv[2:], "--name=embedded", f"--initial-cluster={third.cluster}", *peer_urls], third.log)
    for process in [*members, example]:
        stack.callback(process.close)
    for process in [example, *servers]:
        process.start()
    example.wait_ready(servers[0].is_ready, SECONDS_MAX)
    until(lambda: Client(servers[0].port).get("jobs/20"), "the example writes")
    next((server for server in servers if Client(server.port).is_leader()), servers[0]).kill()
    code = example.child.wait(SECONDS_MAX)
    assert (code, example.log_text().splitlines()[-1:]) == (0, ["app/color = blue"]), example.log_text()
