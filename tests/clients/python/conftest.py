"""Servers for the tests of the Python client."""

import contextlib
import gc
from urllib.parse import urlsplit

import pytest
import tls
from faults import Proxy
from kit.relay import Relay
from revgate import Client
from servers import Cluster


@pytest.fixture(scope="session", autouse=True)
def certificate(tmp_path_factory):
    if tls.IS_ON:
        tls.trust_new_certificate(tmp_path_factory.mktemp("tls"))


@pytest.fixture(autouse=True)
def end_earlier_mirrors():
    """A caught error keeps the variables of its test in a cycle, and with them the thread of a dropped mirror."""
    gc.collect()


@pytest.fixture
def start(stack, tmp_path_factory):
    kind = tls.TlsCluster if tls.IS_ON else Cluster
    return lambda *flags, size=1: kind(stack, tmp_path_factory.mktemp("cluster"), size, flags)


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
    relay = stack.enter_context(contextlib.closing(Relay(urlsplit(store.url).port)))
    relay.url = relay.url.replace("http", tls.SCHEME)
    return relay
