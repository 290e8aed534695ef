"""The variables OTEL_EXPORTER_OTLP_*, and values of any variable that must not stop a member."""

import pytest
from collector import SAMPLED, Collector, put_and_stop
from kit.certificates import Authority
from kit.client import Client, until
from members import new_member, warnings

GENERAL, TRACES = "OTEL_EXPORTER_OTLP_", "OTEL_EXPORTER_OTLP_TRACES_"
OPTIONS = ["HEADERS", "TIMEOUT", "COMPRESSION", "CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY", "PROTOCOL"]
BATCH_NUMBERS = [
    f"OTEL_BSP_{name}" for name in ("SCHEDULE_DELAY", "EXPORT_TIMEOUT", "MAX_QUEUE_SIZE", "MAX_EXPORT_BATCH_SIZE")
]
NUMBERS = [*BATCH_NUMBERS, f"{GENERAL}TIMEOUT", f"{TRACES}TIMEOUT"]
ALL_BUT_ENDPOINTS = [
    *NUMBERS,
    *(prefix + option for prefix in (GENERAL, TRACES) for option in OPTIONS),
    *"OTEL_SDK_DISABLED OTEL_TRACES_EXPORTER OTEL_SERVICE_NAME OTEL_RESOURCE_ATTRIBUTES OTEL_PROPAGATORS".split(),
    *"OTEL_TRACES_SAMPLER OTEL_TRACES_SAMPLER_ARG OTEL_LOG_LEVEL OTEL_SPAN_EVENT_COUNT_LIMIT".split(),
]


@pytest.fixture
def collector(stack):
    return Collector(stack)


@pytest.fixture
def traced(start, collector):
    return lambda variables: start(**{f"{GENERAL}ENDPOINT": collector.url} | variables)


@pytest.mark.parametrize(
    ("general", "traces", "own", "path"),
    [
        ("{}", "", None, "/v1/traces"),
        ("{}/", "", None, "/v1/traces"),
        ("{}/tenant/", "", None, "/tenant/v1/traces"),
        ("{}/tenant", "", None, "/tenant/v1/traces"),
        ("", "{}", None, "/"),
        ("{}/general", "{}/spans/?tenant=a", None, "/spans/?tenant=a"),
        ("{}/general", "{}/spans", "{}", "/v1/traces"),
    ],
)
def test_endpoints(start, collector, general, traces, own, path):
    flags = [f"--distributed-tracing-address={own.format(collector.url)}"] if own else []
    variables = {f"{GENERAL}ENDPOINT": general.format(collector.url), f"{TRACES}ENDPOINT": traces.format(collector.url)}
    put_and_stop(start(*flags, **variables))
    assert {export.path for export in collector.exports} == {path}


@pytest.mark.parametrize(
    ("option", "general", "traces", "expected"),
    [
        ("HEADERS", "Authorization=Basic%20c2VjcmV0==", None, {"authorization": "Basic c2VjcmV0=="}),
        ("HEADERS", "", "x-b=c2VjcmV0, x-a = 1%2C2+%2541", {"x-a": "1,2+%41"}),
        ("HEADERS", "x-a=general,x-b=general", "x-a=traces", {"x-a": "traces", "x-b": None}),
        ("HEADERS", "x-a=general", "", {"x-a": None}),
        ("HEADERS", "c2VjcmV0,bad name=c2VjcmV0,x-a=1", None, {"x-a": "1"}),
        ("HEADERS", "x-a=c2VjcmV0%0D%0Ax-b: 1", None, {"x-a": None, "x-b": None}),
        ("COMPRESSION", "", "", {"content-encoding": None}),
        ("COMPRESSION", "GZip", "", {"content-encoding": "gzip"}),
        ("COMPRESSION", "none", "gzip", {"content-encoding": "gzip"}),
        ("COMPRESSION", "gzip", "none", {"content-encoding": None}),
        ("PROTOCOL", "http/protobuf", "", {"content-type": "application/x-protobuf"}),
        ("PROTOCOL", "grpc", "http/protobuf", {"content-type": "application/x-protobuf"}),
    ],
)
def test_the_headers_of_an_export(traced, collector, option, general, traces, expected):
    member = put_and_stop(traced({GENERAL + option: general} | ({} if traces is None else {TRACES + option: traces})))
    assert {name: collector.exports[0].headers.get(name) for name in expected} == expected
    assert len(collector.calls()) == 1
    assert warnings(member, r"OTEL_\w+") == []
    assert "c2VjcmV0" not in member.log_text()


def test_an_own_address_gets_the_headers_too(start, collector):
    put_and_stop(start(f"--distributed-tracing-address={collector.address}", OTEL_EXPORTER_OTLP_HEADERS="x-a=1"))
    assert collector.exports[0].headers["x-a"] == "1"


@pytest.mark.parametrize(
    "variables",
    [
        {f"{GENERAL}TIMEOUT": "100"},
        {f"{GENERAL}TIMEOUT": "3600000", f"{TRACES}TIMEOUT": "100"},
        {"OTEL_BSP_EXPORT_TIMEOUT": "100"},
    ],
)
def test_a_timeout_ends_an_export(traced, collector, variables):
    collector.may_respond.clear()
    client = Client(traced(variables | {"OTEL_BSP_MAX_EXPORT_BATCH_SIZE": "1"}).port, SAMPLED)
    for _ in range(4):
        client.put("key")
    # With the default timeout, the fourth export begins after 30 s.
    until(lambda: len(collector.exports) >= 4, "three exports have timed out", seconds=20)


def test_a_timeout_of_zero_is_no_limit(traced, collector):
    member = put_and_stop(traced({f"{GENERAL}TIMEOUT": "0", "OTEL_BSP_EXPORT_TIMEOUT": "0"}))
    assert len(collector.calls()) == 1
    assert warnings(member, r"(OTEL_\w+|collector)") == []


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    authority, stranger = (Authority(tmp_path_factory.mktemp("authority")) for _ in range(2))
    certificate, key = authority.issue("member")
    return {
        "ca": authority.file,
        "stranger": stranger.file,
        "certificate": certificate,
        "key": key,
        "collector": authority.issue("collector"),
        "misnamed": authority.issue("misnamed", "127.0.0.2"),
    }


def identity(prefix):
    return {f"{prefix}CLIENT_CERTIFICATE": "certificate", f"{prefix}CLIENT_KEY": "key"}


@pytest.mark.parametrize(
    ("server", "needs_client", "variables", "arrives"),
    [
        ("collector", False, {"SSL_CERT_FILE": "ca"}, True),
        ("collector", False, {"SSL_CERT_FILE": "stranger"}, False),
        ("collector", False, {}, False),
        ("misnamed", False, {"SSL_CERT_FILE": "ca"}, False),
        ("collector", False, {"SSL_CERT_FILE": "stranger", f"{GENERAL}CERTIFICATE": "ca"}, True),
        ("collector", False, {"SSL_CERT_FILE": "ca", f"{GENERAL}CERTIFICATE": "stranger"}, False),
        ("collector", False, {f"{GENERAL}CERTIFICATE": "stranger", f"{TRACES}CERTIFICATE": "ca"}, True),
        (
            "collector",
            False,
            {f"{TRACES}CERTIFICATE": "stranger", "REVGATE_DISTRIBUTED_TRACING_TRUSTED_CA_FILE": "ca"},
            True,
        ),
        ("collector", True, {"SSL_CERT_FILE": "ca"}, False),
        ("collector", True, {"SSL_CERT_FILE": "ca", **identity(GENERAL)}, True),
        ("collector", True, {f"{GENERAL}CERTIFICATE": "ca", **identity(TRACES)}, True),
    ],
)
def test_https(stack, start, files, server, needs_client, variables, arrives):
    collector = Collector(stack, files[server], files["ca"] if needs_client else None)
    paths = {variable: files[file] for variable, file in variables.items()}
    member = put_and_stop(start(OTEL_EXPORTER_OTLP_ENDPOINT=collector.url, **paths))
    assert len(collector.calls()) == arrives
    assert bool(warnings(member, "(collector|traces)")) != arrives


@pytest.mark.parametrize(
    "variables",
    [
        {f"{GENERAL}CERTIFICATE": "missing"},
        {f"{TRACES}CERTIFICATE": "key"},
        {f"{GENERAL}CERTIFICATE": "directory"},
        {f"{GENERAL}CLIENT_CERTIFICATE": "certificate"},
        {f"{GENERAL}CLIENT_KEY": "key"},
        {f"{GENERAL}CLIENT_CERTIFICATE": "certificate", f"{GENERAL}CLIENT_KEY": "missing"},
        {f"{GENERAL}CLIENT_CERTIFICATE": "stranger", f"{GENERAL}CLIENT_KEY": "key"},
    ],
)
def test_unusable_files_cause_a_warning(stack, start, tmp_path, files, variables):
    paths = files | {"missing": str(tmp_path / "missing"), "directory": str(tmp_path)}
    variables = {variable: paths[file] for variable, file in variables.items()}
    collector = Collector(stack, files["collector"])
    member = start(OTEL_EXPORTER_OTLP_ENDPOINT=collector.url, SSL_CERT_FILE=files["ca"], **variables)
    assert warnings(member, r"(OTEL_\w+|traces)")
    put_and_stop(member)


def test_empty_variables_count_as_unset(traced, collector):
    member = put_and_stop(traced(dict.fromkeys([*ALL_BUT_ENDPOINTS, f"{TRACES}ENDPOINT"], "")), SAMPLED, {})
    assert len(collector.calls()) == 1
    assert warnings(member, r"OTEL_\w+") == []


@pytest.mark.parametrize(
    "value", ["=,%zz=%\n;", " ", "-1", "0", "9" * 40, "1e400", "\udcff\udcfe", "ü" * 20_000], ids=ascii
)
def test_no_value_stops_a_member(traced, value):
    put_and_stop(traced(dict.fromkeys(ALL_BUT_ENDPOINTS, value)))


@pytest.mark.parametrize("number", [2**31 - 1, 2**40, 2**63 - 1, 2**64 - 1, -5, "5s"])
def test_huge_and_invalid_numbers_lose_no_span(traced, collector, number):
    put_and_stop(traced(dict.fromkeys(NUMBERS, str(number))))
    assert len(collector.calls()) == 1


@pytest.mark.parametrize(
    "variables",
    [
        dict.fromkeys(["OTEL_BSP_EXPORT_TIMEOUT", f"{GENERAL}TIMEOUT"], "5s"),
        dict.fromkeys(["OTEL_BSP_EXPORT_TIMEOUT", f"{TRACES}TIMEOUT"], "-5"),
        {f"{GENERAL}PROTOCOL": "grpc", f"{GENERAL}COMPRESSION": "brotli"},
        {f"{TRACES}PROTOCOL": "http/json", f"{TRACES}COMPRESSION": "zstd"},
        {"OTEL_RESOURCE_ATTRIBUTES": "zone", "OTEL_TRACES_SAMPLER": "xray"},
        {"OTEL_PROPAGATORS": "garbage", "OTEL_RESOURCE_ATTRIBUTES": "zone=%FF"},
    ],
)
def test_an_invalid_value_is_ignored_with_a_warning(traced, collector, variables):
    member = put_and_stop(traced(variables))
    assert [variable for variable in variables if not warnings(member, variable)] == []
    assert len(collector.calls()) == 1


@pytest.mark.parametrize("prefix", [GENERAL, TRACES])
@pytest.mark.parametrize(
    "url", ["ftp://user:secret@{}", "http://user:secret@{}0000", "http://user:secret@[::1", "://", "\udcff"], ids=ascii
)
def test_an_invalid_endpoint_causes_a_warning(start, collector, prefix, url):
    member = start(**{f"{prefix}ENDPOINT": url.format(collector.address)})
    # No request is sampled, so nothing is sent to any address.
    put_and_stop(member, {})
    assert warnings(member, r"OTEL_\w*")
    assert "secret" not in member.log_text()


@pytest.mark.parametrize("prefix", [GENERAL, TRACES])
@pytest.mark.parametrize("scheme", ["http", "https"])
def test_the_password_of_an_endpoint_is_not_logged(stack, start, files, prefix, scheme):
    # The export fails with either scheme: the collector speaks TLS, with a certificate that the member does not trust.
    address = Collector(stack, files["collector"]).address
    member = put_and_stop(start("--log-level=debug", **{f"{prefix}ENDPOINT": f"{scheme}://user:secret@{address}"}))
    assert warnings(member, r"(OTEL_\w+|collector)")
    assert "secret" not in member.log_text()


@pytest.mark.parametrize(
    "flags",
    [
        "--distributed-tracing-address=ftp://{address}",
        "--distributed-tracing-address=http://{address} --distributed-tracing-sampling-rate=1000001",
        "--distributed-tracing-address=https://{address} --distributed-tracing-trusted-ca-file={missing}",
        "--distributed-tracing-trusted-ca-file={missing}",
    ],
)
def test_a_wrong_own_flag_refuses_the_start(stack, tmp_path, collector, flags):
    flags = flags.format(address=collector.address, missing=tmp_path / "missing").split()
    member = new_member(stack, tmp_path / "m", flags, {f"{GENERAL}ENDPOINT": f"https://{collector.address}"}).start()
    until(lambda: member.exit_code() is not None, "the member has ended", seconds=30)
    assert member.exit_code() in (1, 2)
    assert "trac" in member.log_text()
