"""Credentials of browsers, and the statuses that ask for new ones."""

from kit.client import send
from servers import EVENTS, basic, exchange, open_socket

FRIEND, STRANGER = "https://friend.example", "http://localhost:5173"


def test_an_outdated_signed_token_asks_for_a_login(start, tmp_path):
    (tmp_path / "key").write_text("k" * 40)
    store = start(f"--auth-token=jwt,sign-method=HS256,priv-key={tmp_path}/key,ttl=1h")
    store.enable_auth()
    token = {"Authorization": store.token("alice")}
    assert send(f"{store.url}/kv/app/", headers=basic("alice")).status == 200
    store.admin("auth/role/add", name="other")
    for path in ("kv/app/", "kv/app/?watch", "kv/app/?watch&wait=0", "kv/app/?usage", "quota", "lock/app/l"):
        assert send(f"{store.url}/{path}", headers=token).status == 401, path
    for path in ("kv/app/a", "lock/app/l"):
        assert send(f"{store.url}/{path}", "PUT", "1", token).status == 401, path
        assert send(f"{store.url}/{path}", "PUT", "1", basic("alice")).status < 300, path


def test_a_cookie_authorizes_only_reads_of_known_pages(start):
    store = start(f"--cors={FRIEND}")
    store.enable_auth()
    cookie = {"Cookie": f"token={store.token('alice')}"}
    for method, headers, status in [
        ("GET", EVENTS, 200),
        ("GET", {"Sec-Fetch-Site": "same-origin"}, 200),
        ("GET", {**EVENTS, "Origin": FRIEND}, 200),
        ("GET", {**EVENTS, "Origin": STRANGER}, 403),
        ("GET", {**EVENTS, "Sec-Fetch-Site": "cross-site"}, 401),
        ("GET", {**EVENTS, "Authorization": "wrong"}, 401),
        ("GET", {}, 401),
        ("DELETE", {"Origin": FRIEND}, 401),
    ]:
        url = f"{store.url}/kv/app/" + "a" * (method == "DELETE")
        assert send(url, method, headers={**cookie, **headers}).status == status, headers
    assert send(url, headers={**EVENTS, "Cookie": "token=old"}).headers["www-authenticate"] == "Bearer"
    for method, allowed in (("GET", "true"), ("PUT", None)):
        preflight = send(url, "OPTIONS", headers={"Origin": FRIEND, "Access-Control-Request-Method": method}).headers
        assert preflight["access-control-allow-credentials"] == allowed
        assert "last-event-id" in preflight["access-control-allow-headers"]


def test_a_cookie_authorizes_no_write_over_a_socket_of_another_site(start):
    for page, flags in ((STRANGER, []), (FRIEND, ["--cors=*"]), (FRIEND, [f"--cors={FRIEND}"])):
        store, is_listed = start(*flags), page in str(flags)
        store.enable_auth()
        cookie = {"Cookie": f"token={store.token('alice')}"}
        for origin, name, succeeds in ((store.url, "put", True), (page, "put", False), (page, "range", is_listed)):
            socket = open_socket(f"{store.url}/v3/kv/{name}?require_leader", {**cookie, "Origin": origin})
            assert (b'"header"' in exchange(socket, {"key": "YXBwL2E="})) == succeeds, (flags, origin, name)
