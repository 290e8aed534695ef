"""OpenTelemetry's general variables: switches, the resource, samplers, propagators and batches."""

import pytest
from collector import PARENT_SPAN, SAMPLED, SAMPLED_TRACE, UNSAMPLED, UNSAMPLED_TRACE, Collector, put_and_stop, texts
from kit.client import Client, until
from members import warnings
from wire import first_field, grpc, http1

HOUR_MS = "3600000"


@pytest.fixture
def collector(stack):
    return Collector(stack)


@pytest.fixture
def traced(start, collector):
    """Starts a member whose collector is in OpenTelemetry's variable. Variables are given without `OTEL_`."""

    def start_traced(*flags, **variables):
        variables = {"EXPORTER_OTLP_ENDPOINT": collector.url} | variables
        return start(*flags, **{f"OTEL_{name}": value for name, value in variables.items()})

    return start_traced


@pytest.mark.parametrize(
    ("variable", "value", "is_on", "warns"),
    [
        ("SDK_DISABLED", "true", False, False),
        ("SDK_DISABLED", "tRUE", False, False),
        ("SDK_DISABLED", "False", True, False),
        ("SDK_DISABLED", "1", True, True),
        ("TRACES_EXPORTER", "none", False, False),
        ("TRACES_EXPORTER", "NONE", False, False),
        ("TRACES_EXPORTER", "Otlp", True, False),
        ("TRACES_EXPORTER", "console,otlp", True, True),
        ("TRACES_EXPORTER", "garbage", True, True),
        ("METRICS_EXPORTER", "none", True, False),
    ],
)
def test_switches(traced, collector, variable, value, is_on, warns):
    member = put_and_stop(traced(**{variable: value}))
    assert len(collector.calls()) == is_on
    assert bool(warnings(member, f"OTEL_{variable}")) == warns


@pytest.mark.parametrize(("variable", "value"), [("SDK_DISABLED", "true"), ("TRACES_EXPORTER", "none")])
@pytest.mark.parametrize("flag", ["--distributed-tracing-address={}", "--enable-distributed-tracing"])
def test_own_settings_keep_traces_on(traced, collector, flag, variable, value):
    member = put_and_stop(traced(flag.format(collector.url), **{variable: value}))
    assert len(collector.calls()) == 1
    assert warnings(member, f"OTEL_{variable}")


@pytest.mark.parametrize("flag", ["--enable-distributed-tracing=false", "--distributed-tracing-address="])
def test_own_settings_keep_traces_off(traced, collector, flag):
    put_and_stop(traced(flag, SDK_DISABLED="false"))
    assert collector.exports == []


@pytest.mark.parametrize(
    ("flags", "service", "attributes", "expected"),
    [
        ([], "", "", {"service.name": "revgate"}),
        ([], "store ü", "", {"service.name": "store ü"}),
        ([], "", "service.name=listed", {"service.name": "listed"}),
        ([], "store", "service.name=listed,zone=a", {"service.name": "store", "zone": "a"}),
        (["--distributed-tracing-service-name=revgate"], "store", "service.name=listed", {"service.name": "revgate"}),
        ([], "", "a=x%2Cy%3Dz%20%C3%BC,b=1+1,c%2Cd=%2520", {"a": "x,y=z ü", "b": "1+1", "c,d": "%20"}),
        ([], "", " a = 1 , b=2", {"a": "1", "b": "2"}),
    ],
)
def test_the_resource(traced, collector, flags, service, attributes, expected):
    put_and_stop(traced(*flags, SERVICE_NAME=service, RESOURCE_ATTRIBUTES=attributes))
    resource = collector.exports[0].resource
    assert {key: resource.get(key) for key in expected} == expected
    assert resource["service.version"] and resource["service.instance.id"]


def traced_kinds(member, collector):
    """Sends three requests, and returns the kinds of the traces that arrive."""
    put_and_stop(member, SAMPLED, UNSAMPLED, {})
    kinds = {SAMPLED_TRACE: "sampled", UNSAMPLED_TRACE: "unsampled"}
    return " ".join(sorted(kinds.get(span.trace_id.hex(), "new") for span in collector.calls()))


@pytest.mark.parametrize(
    ("sampler", "argument", "kinds"),
    [
        ("", "", "sampled"),
        ("", "1", "sampled"),
        ("garbage", "1", "sampled"),
        ("always_on", "0", "new sampled unsampled"),
        ("Always_Off", "", ""),
        ("traceidratio", "", "new sampled unsampled"),
        ("traceidratio", "0", ""),
        ("parentbased_always_on", "", "new sampled"),
        ("parentbased_always_off", "", "sampled"),
        ("parentbased_traceidratio", "1.0", "new sampled"),
        ("parentbased_traceidratio", "0.0", "sampled"),
        # An invalid ratio counts as unset, and the default is 1.
        ("parentbased_traceidratio", "-0.5", "new sampled"),
        ("parentbased_traceidratio", "NaN", "new sampled"),
    ],
)
def test_samplers(traced, collector, sampler, argument, kinds):
    assert traced_kinds(traced(TRACES_SAMPLER=sampler, TRACES_SAMPLER_ARG=argument), collector) == kinds


def test_a_ratio_selects_a_share_of_whole_traces(traced, collector):
    put_and_stop(traced(TRACES_SAMPLER="traceidratio", TRACES_SAMPLER_ARG="0.25"), *[{}] * 200)
    # Each limit is more than six standard deviations from the mean.
    assert 10 < len(collector.calls()) < 95
    roots = {span.trace_id for span in collector.spans() if not span.parent_span_id}
    assert {span.trace_id for span in collector.spans()} == roots


@pytest.mark.parametrize(
    ("rate", "sampler", "kinds"), [(0, "always_on", "sampled"), (1_000_000, "always_off", "new sampled")]
)
def test_the_own_rate_overrides_the_sampler(traced, collector, rate, sampler, kinds):
    member = traced(f"--distributed-tracing-sampling-rate={rate}", TRACES_SAMPLER=sampler)
    assert traced_kinds(member, collector) == kinds


@pytest.mark.parametrize(
    ("propagators", "kinds"),
    [
        ("baggage, TraceContext,tracecontext", "new sampled"),
        ("garbage,tracecontext", "new sampled"),
        ("garbage", "new sampled"),
        ("none", "new new new"),
        ("baggage", "new new new"),
    ],
)
def test_propagators(traced, collector, propagators, kinds):
    assert (
        traced_kinds(traced("--distributed-tracing-sampling-rate=1000000", PROPAGATORS=propagators), collector) == kinds
    )


def test_a_span_has_the_method_of_its_request(traced, collector):
    member, methods = traced(), ["PUT", "GET", "HEAD", "POST", "DELETE"]
    for method in methods:
        url = f"{member.url}/kv/key{'?add=1' if method == 'POST' else ''}"
        assert http1(url, method, b"1" if method == "PUT" else b"", SAMPLED.items()).status < 300
    http1(f"{member.url}/kv/key", "INVENTED", headers=SAMPLED.items())
    grpc(f"{member.url}/etcdserverpb.KV/Range", first_field(b"key"), SAMPLED.items())
    put_and_stop(member)
    calls = [span for span in collector.spans() if span.parent_span_id.hex() == PARENT_SPAN]
    calls.sort(key=lambda span: span.start_time_unix_nano)
    # Clients can invent any number of methods, so OpenTelemetry's conventions give them one name.
    assert [texts(span.attributes)["http.request.method"] for span in calls] == [*methods, "_OTHER", "POST", "POST"]
    assert [span.name for span in calls[:5]] == [f"{method} /kv/{{key}}" for method in methods]


def test_a_stop_flushes_the_spans_that_wait(traced, collector):
    member = traced(BSP_SCHEDULE_DELAY=HOUR_MS)
    put_and_stop(member, *[SAMPLED] * 20)
    assert len(collector.calls()) == 20


def test_the_delay_of_batches(traced, collector):
    client = Client(traced(BSP_SCHEDULE_DELAY="10").port, SAMPLED)

    def has_ten_batches():
        client.put("key")
        return len(collector.exports) >= 10

    # With the default delay, ten batches take 50 s. So few requests do not fill them earlier.
    until(has_ten_batches, "ten batches have arrived", interval=0.05, seconds=20)


def test_the_size_of_batches(traced, collector):
    member = traced(BSP_MAX_EXPORT_BATCH_SIZE="3", BSP_SCHEDULE_DELAY=HOUR_MS)
    for _ in range(10):
        Client(member.port, SAMPLED).put("key")
    until(lambda: collector.exports, "a full batch is sent before its time")
    put_and_stop(member)
    assert max(len(export.spans) for export in collector.exports) == 3
    assert len(collector.calls()) == 11


def test_the_size_of_the_queue(traced, collector):
    collector.may_respond.clear()
    member = traced(BSP_MAX_QUEUE_SIZE="8", BSP_MAX_EXPORT_BATCH_SIZE="4")
    for _ in range(100):
        Client(member.port, SAMPLED).put("key")
    collector.may_respond.set()
    put_and_stop(member, {})
    assert 8 <= len(collector.spans()) < 50
