"""Random Helm commands and faults under writes and watches. The suite `node_campaign` runs this file."""

import json
import os
import random

from load import under_load
from release import GOOD, NAMES, break_last_pod, install_open, member_ids, settle, shell, upgrade


class Operator:
    def __init__(self, seed):
        self.random, self.good_revisions = random.Random(seed), [1]

    def upgrade(self):
        output = upgrade(f"{GOOD} --set console.title=t{self.random.getrandbits(32)}", succeeds=None)
        assert "STATUS: deployed" in output or "would lose its quorum" in output, output

    def roll_back(self):
        shell(f"helm rollback kv {self.random.choice(self.good_revisions[-3:])}")

    def bad_upgrade(self):
        break_last_pod()
        self.random.choice([lambda: upgrade(GOOD), self.roll_back])()

    def scale(self):
        upgrade(f"--set replicaCount={8 - settle()}")

    def scale_to_one_and_back(self):
        upgrade("--set replicaCount=1")
        member_ids()
        shell("helm rollback kv")

    def delete_pod(self):
        shell(f"kubectl delete pod {self.random.choice(NAMES[: settle()])} --wait=false")

    def delete_volume(self):
        name = self.random.choice(NAMES[: settle()])
        shell(f"kubectl delete pvc/data-{name} pod/{name} --wait=false")

    def choose(self):
        """Returns an action, or two of which the second does not wait for the first."""
        overlapping = [self.upgrade, self.delete_pod, self.delete_volume, self.scale]
        first = self.random.choice([*overlapping, self.roll_back, self.bad_upgrade, self.scale_to_one_and_back])
        second = self.random.choice([self.upgrade, self.roll_back, None, None])
        return [first, second] if second and first in overlapping else [first]


def test_random_steps():
    install_open()
    operator = Operator(int(os.environ["CAMPAIGN_SEED"]))
    with under_load() as load:
        for number in range(int(os.environ["CAMPAIGN_ROUNDS"])):
            actions = operator.choose()
            name = f"{number + 1}: {', then '.join(action.__name__ for action in actions)}"
            print(name, end="", flush=True)
            with load.step(name, quorum=1 if operator.scale_to_one_and_back in actions else 2):
                for action in actions:
                    action()
            last = json.loads(shell("helm history kv --output json"))[-1]
            assert last["status"] == "deployed"
            operator.good_revisions.append(last["revision"])
            print(f"; longest pause {load.pauses[name]:.2f} s", flush=True)
    print(f"{len(load.acknowledged)} writes, longest pause {max(load.pauses.values()):.2f} s")
