"""Close codes and the handshake of WebSockets (RFC 6455, 4.4, 7.4.1 and 8.1)."""

import contextlib
import json
import time

import pytest
from kit.client import b64
from wire import SECONDS_MAX, connect, read_head, request_head

CONTINUATION, TEXT, BINARY, CLOSE, PING = 0, 1, 2, 8, 9
PROTOCOL_ERROR, INVALID_DATA, TOO_BIG = 1002, 1007, 1009
KIB = 1024
# The largest request is a JSON text: --max-request-bytes and etcd's margin in base64, and a margin for the syntax.
MESSAGE_BYTES_MAX = 2 * ((1536 + 512) * KIB // 3 * 4 + 64 * KIB)
# The URL of each kind of socket, and a first message that it accepts.
SOCKETS = {
    "/v3/watch": {"create_request": {"key": b64("key")}},
    "/v3/lease/keepalive": {"ID": 1},
    "/v3/kv/range": {"key": b64("key"), "note": "ü"},
    "/kv/{}/?watch": "ü",
    "/kv/{}?hold": "ü",
    "/lock/{}?hold": "ü",
    "/kv?transaction": {"do": [{"put": "key", "value": "ü"}]},
}
STREAMS = [path for path in SOCKETS if path not in ("/v3/kv/range", "/kv?transaction")]


def frame(opcode, payload=b"", is_last=True, reserved=0, is_masked=True, length=None):
    """Returns a frame whose mask is zero. `length` overrides the length in its header."""
    length = len(payload) if length is None else length
    short, extended = (
        (length, b"") if length < 126 else (126, length.to_bytes(2)) if length < 2**16 else (127, length.to_bytes(8))
    )
    return (
        bytes([is_last << 7 | reserved << 4 | opcode, is_masked << 7 | short])
        + extended
        + bytes(4 * is_masked)
        + payload
    )


def fragments(*parts):
    last = len(parts) - 1
    return b"".join(frame(CONTINUATION if index else TEXT, part, index == last) for index, part in enumerate(parts))


VIOLATIONS = {
    "invalid byte": (frame(TEXT, b"\xff"), INVALID_DATA),
    "overlong form": (frame(TEXT, b'"\xc0\xaf"'), INVALID_DATA),
    "surrogate": (frame(TEXT, b'"\xed\xa0\x80"'), INVALID_DATA),
    "above the last code point": (frame(TEXT, b"\xf4\x90\x80\x80"), INVALID_DATA),
    "cut character": (frame(TEXT, b"a\xe2\x82"), INVALID_DATA),
    "invalid across fragments": (fragments(b"a\xe2", b"\x28\xa1"), INVALID_DATA),
    "cut in the last fragment": (fragments(b"a", b"\xe2\x82", b""), INVALID_DATA),
    "invalid close reason": (frame(CLOSE, (1000).to_bytes(2) + b"\xff"), INVALID_DATA),
    "announced size": (frame(TEXT, length=MESSAGE_BYTES_MAX + 1), TOO_BIG),
    "huge announced size": (frame(BINARY, length=2**62), TOO_BIG),
    "no mask": (frame(TEXT, b"{}", is_masked=False), PROTOCOL_ERROR),
    "reserved bit": (frame(TEXT, b"{}", reserved=4), PROTOCOL_ERROR),
    "reserved data opcode": (frame(3), PROTOCOL_ERROR),
    "reserved control opcode": (frame(11), PROTOCOL_ERROR),
    "fragmented ping": (frame(PING, is_last=False), PROTOCOL_ERROR),
    "long ping": (frame(PING, bytes(126)), PROTOCOL_ERROR),
    "continuation of nothing": (frame(CONTINUATION, b"a"), PROTOCOL_ERROR),
    "message inside a message": (frame(TEXT, b"a", is_last=False) + frame(TEXT, b"b"), PROTOCOL_ERROR),
    "half a close code": (frame(CLOSE, b"\x03"), PROTOCOL_ERROR),
    "reserved close code": (frame(CLOSE, (1005).to_bytes(2)), PROTOCOL_ERROR),
}


class WebSocket(contextlib.ExitStack):
    def __init__(self, url, version="13"):
        super().__init__()
        connection = self.enter_context(connect(url))
        self.send, self.stream = connection.sendall, self.enter_context(connection.makefile("rb"))
        headers = {"Connection": "Upgrade", "Upgrade": "websocket", "Sec-WebSocket-Key": "A" * 22 + "=="}
        self.send(request_head(url, "GET", [*headers.items(), ("Sec-WebSocket-Version", version)]))
        self.handshake = read_head(self.stream)

    def receive(self, *opcodes):
        """Returns the opcode and the payload of the next frame with one of the opcodes, or None at the end."""
        deadline = time.monotonic() + SECONDS_MAX
        while header := self.stream.read(2):
            assert time.monotonic() < deadline, "the server sends only other frames"
            length = header[1] if header[1] < 126 else int.from_bytes(self.stream.read(2 if header[1] == 126 else 8))
            payload = self.stream.read(length)
            if header[0] & 15 in opcodes:
                return header[0] & 15, payload
        return None

    def close_code(self):
        closing = self.receive(CLOSE)
        return closing and int.from_bytes(closing[1][:2])


def first_message(path):
    return json.dumps(SOCKETS[path], ensure_ascii=False).encode()


def close_code_after(url, data, greeting=None):
    """Returns the close code that follows `data`. A `greeting` is sent and answered first."""
    with WebSocket(url) as socket:
        assert socket.handshake.status == 101
        if greeting:
            socket.send(frame(TEXT, greeting))
            assert socket.receive(TEXT)
        socket.send(data)
        return socket.close_code()


def url_of(member, path, name):
    return member.url + path.format(name).replace("?watch", "?watch&initial")


@pytest.mark.parametrize(
    ("path", "is_greeted"), [*((path, False) for path in SOCKETS), *((path, True) for path in STREAMS)]
)
def test_a_violation_gets_its_close_code(member, name, path, is_greeted):
    greeting = first_message(path) if is_greeted else None
    wrong = {}
    for number, (violation, (data, expected)) in enumerate(VIOLATIONS.items()):
        if (code := close_code_after(url_of(member, path, f"{name}-{number}"), data, greeting)) != expected:
            wrong[violation] = code
    assert wrong == {}


@pytest.mark.parametrize("path", SOCKETS)
@pytest.mark.parametrize(
    ("frames", "size"), [(1, MESSAGE_BYTES_MAX + 1), (1, 3 * MESSAGE_BYTES_MAX), (150, MESSAGE_BYTES_MAX // 50)]
)
def test_a_client_that_is_still_sending_receives_1009(member, name, path, frames, size):
    assert close_code_after(url_of(member, path, name), fragments(*[b" " * size] * frames)) == TOO_BIG


def test_a_message_at_the_limit_gets_the_error_of_its_request(member):
    assert close_code_after(f"{member.url}/kv?transaction", frame(TEXT, b" " * MESSAGE_BYTES_MAX)) == 4413


@pytest.mark.parametrize("path", SOCKETS)
def test_a_character_may_span_fragments_around_a_ping(member, name, path):
    message = first_message(path)
    cut = message.find(b"\xbc")
    with WebSocket(url_of(member, path, name)) as socket:
        socket.send(frame(TEXT, message[:cut], is_last=False) + frame(PING, b"\xff"))
        socket.send(frame(CONTINUATION, message[cut:]))
        opcode, payload = socket.receive(TEXT, CLOSE)
        assert opcode == TEXT and b"error" not in payload


@pytest.mark.parametrize("path", SOCKETS)
def test_a_refused_version_names_ours(member, name, path):
    for version in ["8", "12", "14", "255", "garbage"]:
        with WebSocket(url_of(member, path, name), version) as socket:
            assert socket.handshake.status in (400, 426), version
            assert socket.handshake.headers.get("sec-websocket-version") == "13", version
