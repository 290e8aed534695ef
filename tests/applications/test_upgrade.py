"""An upgrade from the last release, its rollback, and the upgrade again, under the campaign."""

import asyncio
import contextlib
import os
import signal

from campaign import FAULTS, IS_LONG, SHORT, Campaign
from cluster import REVGATE, Cluster, feature_level, run, wait_for_level

RELEASE, RELEASE_LEVEL = os.environ["RELEASE"], 10


def test_upgrade_and_rollback(tmp_path):
    step = 1000 if IS_LONG else 15

    async def advance(campaign: Campaign, has_fault: bool = IS_LONG) -> None:
        if has_fault:
            await campaign.inject(*campaign.random.choice(FAULTS))
        await campaign.reach(campaign.progress() + step)

    def check_hold(members) -> None:
        assert [feature_level(member) for member in members] == [RELEASE_LEVEL] * len(members)

    async def script(campaign: Campaign) -> None:
        members = campaign.cluster.members
        await advance(campaign)
        for program in (REVGATE, RELEASE, REVGATE):
            for member in campaign.random.sample(members, len(members)):
                await campaign.cluster.restart(member, signal.SIGTERM, program=program)
                await advance(campaign)
            await asyncio.to_thread(check_hold, members)
        await asyncio.to_thread(
            run, REVGATE, "upgrade", "finish", f"--endpoint={members[0].url}", "--command-timeout=60s"
        )
        await asyncio.to_thread(wait_for_level, members, RELEASE_LEVEL + 1)
        await advance(campaign)
        await advance(campaign, has_fault=True)

    with contextlib.closing(Cluster(RELEASE, tmp_path)) as cluster:
        cluster.start()
        wait_for_level(cluster.members, RELEASE_LEVEL)
        Campaign(cluster, SHORT).run(script)
