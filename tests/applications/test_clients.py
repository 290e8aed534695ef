"""The campaign through the installed clients, in Python, asyncio, Node.js and Chromium at once, with authentication."""

import asyncio
import contextlib
import os
from collections import Counter, defaultdict
from pathlib import Path

import model
from caller import Caller
from campaign import IS_LONG, OPERATIONS, SHORT, Campaign, run_round
from client_applications import APPLICATIONS, EVENTS
from cluster import REVGATE, Cluster
from kit.client import ALL_KEYS, Client, b64, until
from kit.launcher import Process, reserve_port
from model import DONE
from runtimes import Bridge, install, origin_of
from servers import start_proxy

ROOT = "root", "secret"
LOGIN = {"user": "shop", "password": "sécret:1"}
# Tokens expire several times in each campaign.
TOKEN_SECONDS = 10
# The clients need more CPU time than the members. So each application has only this share of APPLICATIONS_OPERATIONS
# in each runtime, and fewer callers and operations in Chromium.
SHARE = 0.008 if IS_LONG else 0.2
CHROMIUM_DIVISOR = 4
CALLERS_MIN = 2
OPERATIONS_PER_ROUND = 2000
OPERATIONS_FOR_EVENTS = 2000
SIZE = SHORT._replace(clients=dict.fromkeys(APPLICATIONS, CALLERS_MIN), lead=40, requests_per_cut=8)
if IS_LONG:
    SIZE = SHORT._replace(clients=dict.fromkeys(APPLICATIONS, 16), lead=400, requests_per_cut=50)


class ClientCampaign(Campaign):
    AWAITS_CLOSE = False

    def __init__(self, cluster: Cluster, bridges: dict[str, Bridge], token_file: Path, proxy: Process) -> None:
        self.bridges, self.proxy = bridges, proxy
        self.token_file, self.writes, self.views = token_file, {}, defaultdict(list)
        super().__init__(cluster, SIZE)

    def populate(self) -> tuple[dict, list]:
        applications, callers = {}, []
        for name, kind in APPLICATIONS.items():
            counts = dict.fromkeys(self.bridges, self.size.clients[name])
            counts["chromium"] = max(counts["chromium"] // CHROMIUM_DIVISOR, CALLERS_MIN)
            group = [Caller(self, name, runtime, number) for runtime in counts for number in range(counts[runtime])]
            applications |= dict.fromkeys((caller.application for caller in group), kind())
            callers += group
        return applications, callers

    def progress_of(self, application: str) -> int:
        return self.operations[application] * (CHROMIUM_DIVISOR if application.endswith("chromium") else 1)

    def store(self) -> Client:
        return super().store().as_user(*ROOT)

    def rotate_token(self) -> None:
        token = super().store().as_user(*LOGIN.values()).headers["Authorization"]
        new = self.token_file.with_suffix(".new")
        new.write_text(f"{token}\n")
        new.replace(self.token_file)

    async def audit(self) -> None:
        await asyncio.to_thread(self.rotate_token)
        await super().audit()

    async def connect(self, runtime: str) -> None:
        async def new_client(endpoints: list, login: dict) -> str:
            reply = await self.bridges[runtime].send(None, "connect", [each.url for each in endpoints], **login)
            assert reply["outcome"] == DONE, reply
            return reply["result"]

        shared = await new_client([self.proxy] if runtime == "asyncio" else self.cluster.members, LOGIN)
        for caller in (caller for caller in self.users if caller.runtime == runtime):
            has_file = runtime != "chromium" and caller.application.startswith(("counter", "queue"))
            login = {"tokenFile": str(self.token_file)} if has_file else LOGIN
            caller.client = await new_client(caller.relays, login) if caller.relays else shared

    async def serve(self, caller: Caller) -> None:
        await super().serve(caller)
        if caller.mirror:
            await caller.call("close", on=caller.mirror)

    def missing_events(self) -> list[str]:
        return [
            name for event in EVENTS for runtime in self.bridges if not self.events[name := f"{event} in {runtime}"]
        ]

    async def play(self, script) -> None:
        # The bridges outlive the check for leftovers, which would otherwise miss renewals that never end.
        async with contextlib.AsyncExitStack() as stack:
            for relay in (relay for caller in self.users for relay in caller.relays):
                stack.callback(relay.close)
            for bridge in self.bridges.values():
                await stack.enter_async_context(bridge.running())
            await asyncio.to_thread(until, lambda: self.rotate_token() or True, "a login succeeds")
            await asyncio.gather(*map(self.connect, self.bridges))
            await super().play(script)

    def check(self) -> None:
        for application in set(self.applications.values()):
            application.check(self.findings, until(self.store, "a login succeeds"))
        for name, statuses in self.statuses.items():
            self.findings.require(statuses[DONE] > self.operations[name] / 4, "an application hardly worked", name)
        for runtime in self.bridges:
            total = sum((each for name, each in self.statuses.items() if name.endswith(runtime)), Counter())
            print(f"{runtime}: {total.total()} operations, by outcome {dict(total.most_common())}")
            self.findings.require(total[DONE] > total.total() / 2, "most operations failed", runtime)
        history, applied = self.history(), defaultdict(list)
        for change in history:
            applied[change.value].append(change.revision)
        model.check_writes(self.findings, self.writes, applied)
        for folder, views in self.views.items():
            model.check_views(self.findings, views, [change for change in history if change.key.startswith(folder)])

    def history(self) -> list[model.Change]:
        store = self.store()
        records = store.history(1, store.put("end"))
        return [model.Change(r.mod_revision, r.key, r.value.decode() if r.version else None) for r in records]


def enable_authentication(store: Client) -> None:
    store.call("auth/role/add", name="shop")
    store.call("auth/role/grant", name="shop", perm={"permType": "READWRITE", **ALL_KEYS})
    for name, password in (ROOT, LOGIN.values()):
        store.call("auth/user/add", name=name, password=password)
        store.call("auth/user/grant", user=name, role=name)
    store.call("auth/enable")


def test_installed_clients(tmp_path):
    goal = int(OPERATIONS * SHARE)

    async def script(campaign: ClientCampaign) -> None:
        for first in range(0, goal, OPERATIONS_PER_ROUND):
            await run_round(campaign, first, min(first + OPERATIONS_PER_ROUND, goal), step=12)
        # The limit counts operations and not seconds, so that a busy machine has as many attempts as an idle one.
        limit = campaign.progress() + OPERATIONS_FOR_EVENTS
        while missing := campaign.missing_events():
            assert campaign.progress() < limit, f"these events never happened: {missing}"
            await campaign.reach(campaign.progress() + 1)

    with reserve_port() as page, contextlib.ExitStack() as stack:
        origin, secret = origin_of(page), tmp_path / "secret"
        bridges = install(tmp_path, page)
        secret.write_text(b64(os.urandom(32)))
        tokens = f"--auth-token=jwt,sign-method=HS256,priv-key={secret},ttl={TOKEN_SECONDS}s"
        with contextlib.closing(Cluster(REVGATE, tmp_path, f"--cors={origin}", tokens, "--bcrypt-cost=4")) as cluster:
            cluster.start()
            enable_authentication(Client(cluster.members[0].port))
            nginx = start_proxy(stack, tmp_path, cluster.members, "nginx")
            ClientCampaign(cluster, bridges, tmp_path / "token", nginx).run(script)
