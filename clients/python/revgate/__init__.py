"""A client of revgate, for threads and for asyncio. clients/python/README.md is the manual."""

from ._asyncio import AsyncClient, AsyncHeld, AsyncLock, AsyncSubscription
from ._blocking import Client, Held, Lock, Mirror, Subscription
from .errors import OutcomeUnknown, Refused, RevgateError
from .records import Committed, Copied, Entry, Event, Listing, Names, State, Steps, Value

__all__ = [
    "AsyncClient",
    "AsyncHeld",
    "AsyncLock",
    "AsyncSubscription",
    "Client",
    "Committed",
    "Copied",
    "Entry",
    "Event",
    "Held",
    "Listing",
    "Lock",
    "Mirror",
    "Names",
    "OutcomeUnknown",
    "Refused",
    "RevgateError",
    "State",
    "Steps",
    "Subscription",
    "Value",
]
