"""Servers for the tests of the Python client."""

import contextlib

import pytest
from faults import Proxy
from kit.relay import Relay
from revgate import Client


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
