"""Moves the tests into a network of their own, so that they can listen on all addresses."""

import contextlib
import os
import subprocess
from pathlib import Path

import pytest
from kit.namespace import enter_mount_namespace
from support import ELSEWHERE, Site

enter_mount_namespace()
os.unshare(os.CLONE_NEWNET)
subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
subprocess.run(["ip", "address", "add", ELSEWHERE, "dev", "lo"], check=True)


@pytest.fixture
def site(stack: contextlib.ExitStack, tmp_path: Path) -> Site:
    return Site(stack, tmp_path)
