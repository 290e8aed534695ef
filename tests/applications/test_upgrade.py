"""An upgrade from the release with feature level 8, its rollback, and the upgrade again, under the campaign."""

import asyncio
import contextlib
import os
import signal

from campaign import FAULTS, IS_LONG, SHORT, Campaign
from cluster import REVGATE, Cluster, feature_level, run, wait_for_level
from kit.client import Client, refusal

RELEASE = os.environ["RELEASE"]


def test_upgrade_and_rollback(tmp_path):
    step = 1000 if IS_LONG else 15

    async def advance(campaign: Campaign, has_fault: bool = IS_LONG) -> None:
        if has_fault:
            await campaign.inject(*campaign.random.choice(FAULTS))
        await campaign.reach(campaign.progress() + step)

    def check_hold(members) -> None:
        for member in members:
            error = refusal(Client(member.port).request, "POST", "/kv/refused?add=1&ttl=60")
            assert error and error.status in (400, 503), f"{member.name} accepts a call of level 9 during the hold"
            assert feature_level(member) == 8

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
        await asyncio.to_thread(wait_for_level, members, 9)
        campaign.has_new_calls = True
        await campaign.until(lambda: all(user.has_new_calls for user in campaign.users), "all use the new calls")
        await campaign.next_audit()
        campaign.excused_leases = campaign.leases
        await advance(campaign)
        await advance(campaign, has_fault=True)

    with contextlib.closing(Cluster(RELEASE, tmp_path)) as cluster:
        cluster.start()
        wait_for_level(cluster.members, 8)
        campaign = Campaign(cluster, SHORT, has_new_calls=False)
        campaign.excuses_former_waiters = True
        campaign.run(script)
