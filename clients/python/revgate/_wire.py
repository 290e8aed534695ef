"""The forms of requests and responses. Does no I/O."""

import base64
import contextlib
import json
import re
from collections.abc import Mapping
from datetime import datetime
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import parse_qs, quote

from .errors import OutcomeUnknown, Refused, RevgateError
from .records import Entry, Event, Names, Steps, Value

Query = Mapping[str, object]


class Request(NamedTuple):
    method: str
    url: str
    body: bytes | None = None
    headers: Mapping[str, str] = {}
    # The server may hold the response back. After this time, the call ends without blaming the member.
    wait_seconds: float | None = None


def url(path: str, **query: object) -> str:
    """A list repeats its parameter. True gives a parameter without a value, and None and False omit it."""
    # Names go into the query, because proxies rewrite paths that contain `..` or `//`.
    parameters = []
    for name, values in query.items():
        if values is True:
            parameters.append(name)
        elif values is not None and values is not False:
            for value in values if isinstance(values, list) else [values]:
                data = value if isinstance(value, bytes) else str(value).encode(errors="surrogateescape")
                parameters.append(f"{name}={quote(data, safe='')}")
    return f"{path}?{'&'.join(parameters)}"


def selection(prefix: Names, keys: Names, match: Names) -> Query:
    return {"prefix": as_list(prefix), "key": as_list(keys), "match": as_list(match)}


def as_list(names: Names) -> list[str]:
    return [names] if isinstance(names, str | bytes) else [*names]


def body(**fields: object) -> bytes:
    return json.dumps(fields).encode()


def as_bytes(value: Value) -> bytes:
    if not isinstance(value, str | bytes):
        raise TypeError(f"a value is str or bytes, not {type(value).__name__}")
    return value.encode() if isinstance(value, str) else value


def given(**fields: object) -> dict[str, object]:
    return {name: value for name, value in fields.items() if value is not None}


def single_step(verb: str, key: str, revision: int | None, **fields: object) -> tuple[Steps, Steps]:
    """Returns the steps and the conditions of a transaction that writes one key."""
    if not isinstance(key, str):
        raise TypeError(f"a key is str, not {type(key).__name__}")
    if key.endswith("/"):
        advice = f": to delete all its keys, call transaction([{{'delete': {key!r}}}])" if verb == "delete" else ""
        raise Refused("bad_request", f"{key!r} is a folder, because it ends with a slash{advice}")
    return [{verb: key, **given(**fields)}], [] if revision is None else [{"key": key, "revision": revision}]


def transaction(steps: Steps, conditions: Steps) -> Request:
    # A proxy such as nginx repeats a PUT or a DELETE, also one without an idempotency key, but not a POST.
    return Request("POST", "/kv", body(**{"if": [*map(_encoded, conditions)], "do": [*map(_encoded, steps)]}))


def _encoded(item: Mapping[str, object]) -> dict[str, object]:
    """Converts a step or a condition to the types that the server accepts."""
    fields = dict(item)
    if isinstance(ttl := fields.get("ttl"), float):
        fields["ttl"] = str(ttl)
    if isinstance(value := fields.get("value"), bytes):
        del fields["value"]
        fields["value64"] = base64.b64encode(value).decode()
    return fields


def reply(content: bytes) -> Any:
    parsed = json.loads(content.decode())
    if not (isinstance(parsed, dict) and parsed.keys() & {"revision", "ttl", "header", "result"}):
        raise ValueError("the response is not from revgate")
    return parsed


def page_token(page: Mapping[str, Any]) -> str | None:
    return parse_qs(page["next"].removeprefix("?"))["continue"][0] if "next" in page else None


def key_of(item: Mapping[str, Any]) -> str:
    return item["key"] if "key" in item else base64.b64decode(item["key64"]).decode(errors="surrogateescape")


def value_of(item: Mapping[str, Any]) -> bytes:
    return item["value"].encode() if "value" in item else base64.b64decode(item.get("value64", ""))


def entry(item: Mapping[str, Any]) -> Entry:
    return Entry(key_of(item), value_of(item), item["revision"], item["created"], item["version"], item.get("lease"))


def event(item: Mapping[str, Any]) -> Event:
    """Converts a line of a watch, or a version of a history."""
    return Event(
        "put" if "version" in item else "delete",
        key_of(item),
        value_of(item),
        item["revision"],
        item.get("created", 0),
        item.get("version", 0),
        item.get("lease"),
        datetime.fromisoformat(item["time"]) if "time" in item else None,
        item.get("user"),
        entry(item["prev"]) if item.get("prev") else None,
        item.get("more", False),
    )


def result(item: Any) -> Any:
    """Converts the result of a step."""
    if item and "keys" in item:
        return {"keys": [*map(entry, item["keys"])]}
    return entry(item) if item and "version" in item else item


def error(status: int, content: bytes, request: Request) -> RevgateError:
    """Converts an error of /kv, /lock, /v3 or a proxy."""
    if status == HTTPStatus.LOCKED and request.url.startswith("/lock"):
        return Refused("locked", f"the lock is held by {content.decode(errors='replace')!r}", status)
    problem: Any = None
    with contextlib.suppress(ValueError):
        problem = json.loads(content)
    match problem:
        case {"code": str(code), "detail": str(detail), "title": str()} if problem.get("status") == status:
            # The place of a client in the queue of a lock has expired. The same request gets a new one.
            code = "unavailable" if detail == "mutex: session is expired" else code
            # A member of 1.2 refuses the parameter or the header as unknown.
            is_about_key = "Idempotency-Key" in request.headers and re.search("idempotency(_ttl|-key)", detail)
            code = "idempotency_unsupported" if code == "bad_request" and is_about_key else code
            is_refused = status < 500 or code in ("unavailable", "no_space", "quota_exceeded")
            return (Refused if is_refused else OutcomeUnknown)(code, detail, status, problem)
        case {"code": int(number), "message": str(detail)} if status < 500 and request.url.startswith("/v3/"):
            codes = {5: "not_found", 7: "forbidden", 8: "unavailable", 16: "unauthenticated"}
            code = "exists" if "lease already exists" in detail else codes.get(number, "bad_request")
            is_anonymous = "user name is empty" in detail
            detail += f": {problem['advice']}" if "advice" in problem else ""
            return Refused("unauthenticated" if is_anonymous else code, detail, status, problem)
    # The body is omitted, because the error page of a proxy may repeat the request with its credentials.
    return (Refused if status < 500 else OutcomeUnknown)("unexpected", f"the response has status {status}", status)
