#!/usr/bin/env bash
# Runs the fuzz targets. The short form mutates their first inputs in the build of `cargo test`, as PROPTEST_RNG_SEED selects.
# The long form uses libFuzzer: FUZZ_TARGETS (all), for FUZZ_SECONDS (60) each, with FUZZ_SEED (1). Its corpora and the
# inputs that fail are in target/ci/fuzz.
# After a change of the dependencies, run `cargo update --workspace --manifest-path tests/fuzz/Cargo.toml`.
source "$(dirname "$0")/../../lib.sh"

readonly SECONDS_EACH=${FUZZ_SECONDS:-60}
readonly INPUT_BYTES_MAX=4096
# An input that takes longer counts as a hang.
readonly INPUT_SECONDS_MAX=25
readonly TARGETS=${FUZZ_TARGETS:-json stream headers frames entry socket request kubernetes}

dir=$(short_or_long "$WORK" "$OUTPUT_DIR/fuzz")
# The corpora start with the example requests of the OpenAPI document.
python3 - "$dir/corpus" <<'PY'
import json
import pathlib
import sys
root = pathlib.Path(sys.argv[1])
for target in ("json", "stream", "headers", "frames", "entry", "socket", "request", "kubernetes"):
    (root / target).mkdir(parents=True, exist_ok=True)
for index, text in enumerate(json.load(open("openapi/operations.json")).values()):
    body = json.dumps(text["request"]).encode()
    (root / "json" / f"seed-{index}").write_bytes(bytes([index]) + body)
    (root / "stream" / f"seed-{index}").write_bytes(bytes([index]) + body + b"\n" + body)
watch = b'{"create_request":{"key":"Zm9v","watch_id":"7"}}'
cancel = b'{"cancel_request":{"watch_id":7}}'
(root / "socket" / "messages").write_bytes(b"\0" + watch + b"\xff" + cancel + b'\xff{"progress_request":{}}')
(root / "socket" / "renewals").write_bytes(b'\2{"ID":"7"}{"ID":8}')
(root / "socket" / "raw").write_bytes(b"\4\x81" + bytes([0x80 | len(cancel)]) + bytes(4) + cancel)
requests = [
    "GET /kv/app/café\nif-none-match:W/\"1\"\naccept-encoding:gzip;q=0.5, zstd\nrange:bytes=0-1",
    "GET /kv/app/?limit=1&as=keys&match=**/*.yaml&stale\naccept:text/plain\ncookie:a=b; token=c",
    "GET /kv/app/?watch&initial&since=1\naccept:text/event-stream\nlast-event-id:1\norigin:http://localhost",
    "GET /kv/app/a?history&at=-1h&decode\nauthorization:Basic YTpi\nprefer:handling=strict",
    "GET /kv/app/?watch\nconnection:upgrade\nupgrade:websocket\nsec-websocket-version:13\nsec-websocket-key:a\nsec-websocket-protocol:bearer, a",
    "PUT /kv/app/b?ttl=1m\nif-match:\"1\"\ncontent-digest:sha-256=:YQ==:\n\nvalue",
    "PUT /kv/app/a\ncontent-type:text/plain\n\nvalue",
    "PUT /lock/a?ttl=1&claim=0123456789abcdef\n\nholder",
    "POST /kv\ncontent-type:application/json\n\n" + json.dumps({"do": [{"put": "app/c", "value": "v"}]}),
    "DELETE /kv/app/?recursive",
    "OPTIONS /quota/app/\norigin:http://example.test\naccess-control-request-method:PUT",
    "POST //v3/kv/range?require_leader=true\n\n{}",
    "POST /v3beta/kv/%70ut\ngrpc-timeout:1S\ntraceparent:00-1-2-01\n\n" + json.dumps({"key": "YQ==", "other": 1}),
    "POST /etcdserverpb.KV/Range\ncontent-type:application/grpc\ntoken:a.1\n\n\0\0\0\0\3\n\1a",
    "GET //health?serializable=true&exclude=NOSPACE",
    "GET /v3/../kv?prefix=app/&key=motd&as=keys",
    "HEAD /console/../readyz?verbose&exclude=a\nhost:localhost:2379",
    "GET /\nx-forwarded-prefix:/a\nx-forwarded-proto:https",
    "GET /debug/usage?prefix=app/&limit=1",
    "GET /revision?at=2027-01-01T00:00:00Z",
]
# The first byte selects HTTP/1.1, HTTP/2, or the listener for metrics.
for index, text in enumerate(requests):
    for how in (0, 2, 4):
        (root / "request" / f"seed-{index}-{how}").write_bytes(bytes([how]) + text.encode())
(root / "request" / "raw").write_bytes(b"\3PUT /kv/a HTTP/1.1\r\nHost: a\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nv\r\n0\r\n\r\n")
# Random changes of single bytes seldom make a character outside ASCII, or an escape.
words = [word.encode() for word in ("é", "€", "\U0001f600", "//", "/../", "%2f", "%ff", "&", "**")]
(root.parent / "words").write_text("".join('"' + "".join(f"\\x{byte:02x}" for byte in word) + '"\n' for word in words))
(root / "headers" / "token").write_bytes(b"Bearer abc.5\n100m\ntoken=abc.5\nBearer, abc.5\nabc.5")
(root / "headers" / "jwt").write_bytes(b"eyJhbGciOiJIUzI1NiJ9.eyJ1c2VybmFtZSI6ImEifQ.c2ln\n5S")
def field(number, content):
    return bytes([number << 3 | 2, len(content)]) + content
for number in (3, 5, 7, 8, 9):
    frame = b"\x08\x01" + field(2, b"\x18\x07") + field(number, field(1, b""))
    (root / "frames" / f"seed-{number}").write_bytes(2 * (len(frame).to_bytes(4, "big") + frame))
# Frames of zstd with one block: a repeated byte, and three plain bytes.
for name, frame in [("repeated", b"\xa0\x00\x00\x01\x00\x03\x00\x08a"), ("plain", b"\x20\x03\x19\x00\x00abc")]:
    (root / "entry" / name).write_bytes(field(1, b"\x28\xb5\x2f\xfd" + frame) + field(1, b"\x22\x00"))
for version, kind in [(b"v1", b"Pod"), (b"v1", b"Secret"), (b"apps/v1", b"ControllerRevision"), (b"x/v1", b"New"),
                      (b"apiextensions.k8s.io/v1", b"CustomResourceDefinition")]:
    body = field(1, field(1, b"name")) + field(2, field(1, b"{}"))
    (root / "kubernetes" / kind.decode()).write_bytes(b"k8s\0" + field(1, field(1, version) + field(2, kind)) + field(2, body))
(root / "kubernetes" / "json").write_bytes(b'{"apiVersion":"v1","kind":"Secret","data":{"a":"YQ=="},"b":[1.5,null]}')
(root / "kubernetes" / "cbor").write_bytes(b"\xd9\xd9\xf7\xa3\x4aapiVersion\x42v1\x44kind\x41A\x41b\x82\xd6\x41c\x01")
PY

if [ -z "${REVGATE_CI_LONG:-}" ]; then
    REVGATE_FUZZ_CORPORA="$dir/corpus" run_cargo_tests 3 .ci/cargo test --locked --lib server::tests::fuzz:: -- --ignored
    finish
    exit
fi

have c++ g++ || skip "a C++ compiler is not available here"
triple=$(rustc -vV | sed -n 's/^host: //p')
export CARGO_TARGET_DIR="$OUTPUT_DIR/fuzz/build"
# LLVM inserts the code that measures coverage. With `--target`, these flags do not apply to build scripts.
RUSTC_BOOTSTRAP=1 RUSTFLAGS="--cfg fuzzing -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=4 \
-Cllvm-args=-sanitizer-coverage-inline-8bit-counters -Cllvm-args=-sanitizer-coverage-pc-table \
-Cllvm-args=-sanitizer-coverage-trace-compares" \
    cargo build --locked --release --manifest-path tests/fuzz/Cargo.toml --target "$triple"

fuzz() {
    local target=$1
    # 1 GiB of memory is many times what a target needs.
    (cd "$dir" && isolated "$CARGO_TARGET_DIR/$triple/release/$target" "corpus/$target" -max_total_time="$SECONDS_EACH" \
        -dict=words -max_len="$INPUT_BYTES_MAX" -timeout="$INPUT_SECONDS_MAX" -rss_limit_mb=1024 -print_final_stats=1 \
        -artifact_prefix="$dir/$target-" -seed="${FUZZ_SEED:-1}" -verbosity=1) >"$WORK/$target.log" 2>&1 || {
        tail -n 40 "$WORK/$target.log"
        sed -n "s|.*Test unit written to |repeat: $CARGO_TARGET_DIR/$triple/release/$target |p" "$WORK/$target.log"
        return 1
    }
    grep -E '^#[0-9]+\s+DONE' "$WORK/$target.log" | tail -n 1
}
for target in $TARGETS; do
    check "$target finds no error in $SECONDS_EACH s" fuzz "$target"
done
finish
