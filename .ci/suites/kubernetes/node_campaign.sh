#!/usr/bin/env bash
# Runs random Helm commands and faults under writes and watches, on the node of the suite `node`. CAMPAIGN_SEED selects the
# steps, and CAMPAIGN_ROUNDS their number.
exec bash "$(dirname "$0")/node.sh" 1 tests/node/campaign.py --capture no
