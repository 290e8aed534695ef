"""The etcd that revgate follows. It receives the changes of users and roles, which revgate refuses while it follows."""

import json
import re
import time

from cases import expand
from compare import differences
from servers import READY_SECONDS_MAX, Server
from wire import request

CHANGE = re.compile(r"/v3/auth/(enable|disable|(user|role)/(add|delete|grant|revoke|changepw)) ")
LOGIN = "/v3/auth/authenticate "
# The theme `auth` creates this user before it enables authentication.
ROOT = {"name": "root", "password": "root"}
ARRIVAL_SECONDS_MAX = 30
POLL_SECONDS = 0.1


class Source(Server):
    def __init__(self, command):
        super().__init__("source", command)
        self.passwords = {}
        self.has_changes = False

    def follow_flags(self):
        self.wait_ready(self.is_ready, READY_SECONDS_MAX)
        return [f"--follow={self.url}", f"--follow-user={ROOT['name']}:{ROOT['password']}"]

    def repeat(self, case, response_to):
        """Runs a case if it changes users or roles, or is a login, whose token later changes need."""
        if case.words.startswith(LOGIN):
            response_to(self, case, False)
        elif CHANGE.match(case.words) and response_to(self, case, False)["status"] == 200:
            self.has_changes = True
            body = json.loads(expand(case.words, self.variables).partition(" ")[2])
            if "password" in body:
                self.passwords[body["name"]] = body["password"]

    def wait_for_users(self, follower):
        """Waits until the follower has all changes. Returns the remaining differences if the time is up."""
        if not self.has_changes:
            return None
        self.has_changes = False
        deadline = time.monotonic() + ARRIVAL_SECONDS_MAX
        expected = self.users_of(self)
        while (missing := differences(expected, self.users_of(follower))) and time.monotonic() < deadline:
            time.sleep(POLL_SECONDS)
        return "; ".join(difference.text for difference in missing)

    def users_of(self, server):
        """Returns the users and roles of a server, and the users whose latest password it accepts."""

        def call(path, body, token=None):
            headers = [("Authorization", token)] if token else []
            response = request(server.port, "POST", f"/v3/auth/{path}", headers, json.dumps(body).encode())
            return {name: value for name, value in json.loads(response.body).items() if name != "header"}

        token = call("authenticate", ROOT).get("token")
        users, roles = (call(f"{kind}/list", {}, token).get(f"{kind}s", []) for kind in ("user", "role"))
        return {
            "enabled": token is not None,
            "users": {name: call("user/get", {"name": name}, token) for name in users},
            "roles": {name: call("role/get", {"role": name}, token) for name in roles},
            "logins": {
                name: "token" in call("authenticate", {"name": name, "password": password})
                for name, password in self.passwords.items()
            },
        }
