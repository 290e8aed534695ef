"""The campaign under faults. `.ci/suites/replication/applications.sh` describes the variables."""

import asyncio
import contextlib
import os

import model
from applications import JOBS, LOCKS
from campaign import IS_LONG, LONG, OPERATIONS, SHORT, Campaign, run_round
from cluster import REVGATE, Cluster
from kit.client import Client, put_op

STEPS_PER_TXN = 128


def age(store: Client, folder: str, keys: int) -> None:
    """Leaves deleted keys in a folder, as long use does."""
    for first in range(0, keys, STEPS_PER_TXN):
        store.txn(*(put_op(f"{folder}aged-{first}/{number}") for number in range(STEPS_PER_TXN)))
        store.delete(f"{folder}aged-{first}/")


def test_faults(tmp_path):
    goal = OPERATIONS

    def campaign_in(name: str) -> Campaign:
        (tmp_path / name).mkdir()
        cluster = clusters.enter_context(contextlib.closing(Cluster(REVGATE, tmp_path / name)))
        cluster.start()
        return Campaign(cluster, LONG if IS_LONG else SHORT)

    async def long_script(aged: Campaign) -> None:
        tenth = goal // 10
        for first in range(0, 9 * tenth, tenth):
            await run_round(aged, first, first + tenth)
        # The speed of a machine drifts. So the last tenth runs beside the first tenth of a fresh cluster.
        last_tenth = run_round(aged, 9 * tenth, goal)
        await asyncio.gather(last_tenth, fresh.play(lambda fresh: run_round(fresh, 0, tenth)))
        aged.findings.require(not fresh.findings, "the fresh cluster has findings", str(fresh.findings))
        print(model.check_growth(aged.findings, fresh.samples, aged.samples, goal))

    with contextlib.ExitStack() as clusters:
        campaign = campaign_in("main")
        if keys := int(os.environ.get("APPLICATIONS_AGED", 0)):
            for folder in (JOBS, f"{LOCKS}/0/"):
                age(Client(campaign.cluster.members[0].port), folder, keys)
        if IS_LONG:
            fresh = campaign_in("fresh")
            campaign.run(long_script)
        else:
            campaign.run(lambda campaign: run_round(campaign, 0, goal))
