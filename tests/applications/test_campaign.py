"""The campaign under faults. `.ci/suites/applications.sh` describes the variables."""

import contextlib
import os

from applications import JOBS, LOCKS
from campaign import FAULTS, IS_LONG, LONG, SHORT, Campaign
from cluster import REVGATE, Cluster, wait_for_level
from kit.client import Client, put_op

STEPS_PER_TXN = 128
OPERATIONS_PER_ROUND = 25_000


def age(store: Client, folder: str, keys: int) -> None:
    """Leaves deleted keys in a folder, as long use does."""
    for first in range(0, keys, STEPS_PER_TXN):
        store.txn(*(put_op(f"{folder}aged-{first}/{number}") for number in range(STEPS_PER_TXN)))
        store.delete(f"{folder}aged-{first}/")


def test_faults(tmp_path):
    goal, has_new_calls = int(os.environ["APPLICATIONS_OPERATIONS"]), not os.environ.get("APPLICATIONS_LEVEL_8")

    async def script(campaign: Campaign) -> None:
        # Each tenth of the long form has the same faults, so that the tenths can be compared.
        rounds = range(max(goal // OPERATIONS_PER_ROUND, 1))
        faults = [fault for _ in rounds for fault in campaign.random.sample(FAULTS, len(FAULTS))]
        for number, fault in enumerate(faults):
            await campaign.reach(max(goal * (number + 0.5) / len(faults), campaign.progress() + 50))
            await campaign.inject(*fault)
        await campaign.reach(max(goal, campaign.progress() + 50))

    with contextlib.closing(Cluster(REVGATE, tmp_path)) as cluster:
        cluster.start()
        wait_for_level(cluster.members, 9 if has_new_calls else 8)
        if aged := int(os.environ.get("APPLICATIONS_AGED", 0)):
            for folder in (JOBS, f"{LOCKS}/0/"):
                age(Client(cluster.members[0].port), folder, aged)
        Campaign(cluster, LONG if IS_LONG else SHORT, has_new_calls).run(script, goal)
