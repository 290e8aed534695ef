import contextlib

import pytest
from servers import Cluster


@pytest.fixture
def start(tmp_path_factory):
    with contextlib.ExitStack() as stack:
        yield lambda *flags, size=1: Cluster(stack, tmp_path_factory.mktemp("cluster"), size, flags)
