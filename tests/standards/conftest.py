import contextlib
import uuid

import pytest
from members import new_member


@pytest.fixture(scope="module")
def module_stack():
    with contextlib.ExitStack() as stack:
        yield stack


@pytest.fixture
def start(stack, tmp_path_factory):
    """Starts a member for one test."""
    return lambda *flags, **variables: new_member(stack, tmp_path_factory.mktemp("own") / "m", flags, variables).run()


@pytest.fixture(scope="module")
def member(module_stack, tmp_path_factory):
    """A member with default settings, which the tests of a file share."""
    return new_member(module_stack, tmp_path_factory.mktemp("shared") / "m").run()


@pytest.fixture
def name():
    """A name of a key or a lock that no other test uses."""
    return uuid.uuid4().hex
