"""Forks a bridge, as a server with worker processes does. The model of the campaign notices what a child breaks."""

import gc
import os
import random
import traceback
import warnings

import revgate

SHARE = 0.02
LOCKS = revgate.Lock, revgate.AsyncLock
HANDLES = *LOCKS, revgate.Held, revgate.AsyncHeld
CLIENTS = revgate.Client, revgate.AsyncClient

warnings.filterwarnings("ignore", ".*multi-threaded", DeprecationWarning)


def is_due():
    return random.random() < SHARE


def start(objects, finish):
    """Returns the ID of a child that uses the inherited objects. `finish` turns the result of a call into its value."""
    if child := os.fork():
        return child
    try:
        use(objects, finish)
        os._exit(0)
    except BaseException:
        os.write(2, traceback.format_exc().encode())
    os._exit(1)


def use(objects, finish):
    for each in objects.values():
        assert not isinstance(each, LOCKS) or each.lost.is_set()
        if isinstance(each, HANDLES):
            finish(each.release())
    for client in [each for each in objects.values() if isinstance(each, CLIENTS)][:1]:
        try:
            assert finish(client.get("no such key", stale=True)) is None
        except revgate.Refused:
            # The campaign also stops members.
            pass
        finish(client.close())
    objects.clear()
    gc.collect()


def join(child):
    assert os.waitpid(child, 0)[1] == 0, "a forked child has failed"
