"""Servers for the tests of the Python client. The suite runs them on the oldest supported Python."""

import contextlib
import typing

import pytest
from revgate import Client

# The launcher of the kit is written for Python 3.11.
typing.Self = typing.Any

from faults import Proxy  # noqa: E402
from kit.relay import Relay  # noqa: E402


@pytest.fixture
def store(start):
    return start()


@pytest.fixture
def client(store):
    """A client without faults."""
    with Client(store.url, timeout=60) as client:
        yield client


@pytest.fixture
def proxy(stack, store):
    return stack.enter_context(Proxy(store.url))


@pytest.fixture
def relay(stack, store):
    return stack.enter_context(contextlib.closing(Relay(store.members[0].port)))
