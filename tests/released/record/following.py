"""Records a copy that follows a real etcd, and the same copy after its takeover."""

import base64
import json
import shutil

import content
from member import PEER_PORT, Member, loopback_address, wait_until
from stores import FLAGS, NO_COMMITS, pack, running

# The recorded flags omit --follow. The test adds an address of its own.
COPY_FLAGS = [*FLAGS, "--follow-user=root", "--follow-password=password of root"]
# These flags determine the cluster id of etcd. A single member never dials its peer URL.
ETCD_IDENTITY = [
    "--name=etcd",
    "--initial-cluster=etcd=http://etcd.invalid:2380",
    "--initial-advertise-peer-urls=http://etcd.invalid:2380",
]


class Etcd(Member):
    SUBCOMMAND = ()

    def __init__(self, program, data_dir):
        urls = [
            f"--listen-peer-urls=http://{loopback_address()}:{PEER_PORT}",
            "--advertise-client-urls=http://etcd.invalid:2379",
        ]
        super().__init__(program, data_dir, [*ETCD_IDENTITY, *urls, "--bcrypt-cost=4"])

    def snapshot(self):
        with self.open("POST", "/v3/maintenance/snapshot", "{}") as response:
            return b"".join(base64.b64decode(json.loads(line)["result"]["blob"]) for line in response)


def wait_for_login(member, user):
    login = {"name": user, "password": f"password of {user}"}
    wait_until(f"the password of {user}", lambda: member.post("/v3/auth/authenticate", login)[0] == 200)


def read_without_etcd(member, revision):
    """Returns the calls that a copy answers from its own files."""
    member.log_in("root")
    ranges = [{**content.ALL_KEYS, "revision": number, "serializable": True} for number in range(revision + 1)]
    calls = [content.ask(member, "root", "/v3/kv/range", request) for request in ranges]
    return [content.ask(member, "root", "/migration"), *calls]


def record(program, etcd_program, work, release):
    """The copy gets the first half from a snapshot, and the second half from a watch. It is then killed."""
    following, taken_over = work / "following", work / "taken_over"
    with Etcd(etcd_program, work / "etcd") as etcd:
        etcd.wait_until_ready()
        compacted = content.write_first_half_by_etcd_api(etcd)
        flags = [*COPY_FLAGS, f"--follow={etcd.url}"]
        with running(program, following, {"default": flags}) as (member,):
            wait_for_login(member, "root")
            member.stop()
        with running(program, following, {"default": flags + NO_COMMITS}) as (member,):
            content.write_second_half_by_etcd_api(etcd)
            wait_for_login(member, "bob")
            expected = content.read(member, compacted)
            offline = read_without_etcd(member, expected["revision"])
        shutil.copytree(following, taken_over)
        (following / "etcd.db").write_bytes(etcd.snapshot())
        pack(following, release, {"default": COPY_FLAGS}, {**expected, "offline": offline, "etcd": ETCD_IDENTITY})

        with running(program, taken_over, {"default": flags + NO_COMMITS}) as (member,):
            member.log_in("root")
            status, response = member.send("POST", "/migration/finish")
            assert status == 200, response
            expected = content.read(member, compacted)
        pack(taken_over, release, {"default": COPY_FLAGS}, expected)
