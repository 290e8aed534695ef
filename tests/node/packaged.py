"""Goes from the last release to the packaged chart and image, and back. The suite `package` runs this test."""

import os

import release as kv
from load import under_load
from release import OPEN, shell, versions


def test_the_package_upgrades_the_last_release_under_writes_and_rolls_back():
    chart = f"{os.environ['NODE_RELEASE_FILES']}/revgate-{kv.TAG}.tgz"
    kv.install(chart=kv.released_chart(os.environ["LAST_RELEASE"]))
    ids, [released] = kv.member_ids(), versions()
    assert released != kv.TAG
    with under_load() as load:
        for command, version in (
            (f"helm upgrade kv {chart} --reuse-values {OPEN}", kv.TAG),
            ("helm rollback kv", released),
            (f"helm upgrade kv {chart} --reset-then-reuse-values {OPEN}", kv.TAG),
        ):
            with load.step(command):
                shell(command)
            assert (versions(), kv.member_ids()) == ({version}, ids)
    print(f"{len(load.acknowledged)} writes; longest pauses in seconds: {load.pauses}")
