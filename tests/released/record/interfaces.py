"""Lists the interfaces of a release, one on each line. ../README.md explains the kinds of lines."""

import json
import re
import subprocess

from content import set_quota
from member import Member, b64, wait_until

# Routes that the OpenAPI document does not list.
UNLISTED_ROUTES = [("GET", "/"), ("GET", "/console"), ("GET", "/console/"), ("POST", "/v3beta/kv/range")]
PARAMETERS = {
    "{key}": "folder/key",
    "{folder}": "folder",
    "{name}": "name",
    "{check}": "serializable_read",
    "{prefix}": "limited/",
}
# Metrics that appear only after some writes beyond a quota.
LATE_METRICS = ("_quota_violations_total{", "_quota_used_ratio{", "_store_full_seconds{")


def command_line(program, words=()):
    """Yields the lines for a command and its subcommands, from their help texts."""
    help_flag = "--help" if " ".join(words) in ("serve", "config print") else "-h"
    text = subprocess.check_output([program, *words, help_flag], text=True, env={})
    command = " ".join(["revgate", *words])
    yield f"command {command}"
    for option in re.split(r"\n(?=  -\w|      --\w)", text)[1:]:
        short, flag = re.match(r" +(?:(-\w), )?(--[\w-]+)", option).groups()
        details = " ".join(option.split("\n\n")[0].split())
        yield f"flag {command} {flag}"
        if short:
            yield f"short {command} {flag} {short}"
        for variable in re.findall(r"\[env: (\w+)", details):
            yield f"variable {command} {flag} {variable}"
        for names in re.findall(r"\[possible values: ([^]]+)]", details):
            yield from (f"value {command} {flag} {name}" for name in names.split(", "))
        for names in re.findall(r"\[alias(?:es)?: ([^]]+)]", details):
            yield from (f"flag {command} {name}" for name in names.split(", "))
    if "<COMMAND>" in re.search(r"Usage: .*", text)[0]:
        for name in re.findall(r"^  ([a-z][\w-]*) ", text, re.MULTILINE):
            if name != "help":
                yield from command_line(program, (*words, name))


def settings(program, source):
    """Yields the settings of `serve`, and the spellings that its help text hides."""
    table = subprocess.check_output([program, "config", "print"], text=True, env={})
    names = [line.split()[0] for line in table.splitlines()[2:]]
    yield from (f"setting {name}" for name in names)
    code = (source / "src/server/flags/serve.rs").read_text()
    for alias, field in re.findall(r'\balias = "([\w-]+)"(?:(?!///).)*?pub(?:\(.*?\))? (\w+):', code, re.DOTALL):
        yield f"spelling {field.replace('_', '-')} --{alias}=1"
    for enum, body in re.findall(r"enum (\w+) \{(.*?)\n}", code, re.DOTALL):
        for aliases in re.findall(r"#\[value\(alias(?:es)? = (.*)\)]", body):
            name = re.search(rf"(\w+): (?:Option<)?{enum}\b", code)[1].replace("_", "-")
            yield from (f"value-alias {name} {alias}" for alias in re.findall(r'"(.*?)"', aliases))


def routes(member, source):
    documented = json.loads((source / "openapi/revgate.json").read_text())["paths"]
    listed = [(method.upper(), path) for path, methods in documented.items() for method in methods]
    for method, path in listed + UNLISTED_ROUTES:
        example = re.sub(r"{\w+}", lambda match: PARAMETERS[match[0]], path)
        member.put("folder/key", "value")
        if path == "/quota" and method != "GET":
            example += "?prefix=folder/"
        if example.startswith(("/quota/", "/quota?")):
            member.send("PUT", example, {"keys": 0})
        if (method, path) == ("GET", "/lock/{name}"):
            member.send("PUT", "/lock/held", {})
            example = "/lock/held"
        # The body is invalid, so that no call has an effect or waits.
        with member.open(method, example, "" if method in ("GET", "DELETE") else "{") as response:
            assert response.status not in (404, 405), (method, path, response.status)
        yield f"route {method} {example}"


def rpcs(source):
    """Yields the gRPC methods for clients and for peers."""
    for file in (source / "src/base/proto").rglob("*.proto"):
        kind = "peer-rpc" if file.name == "peer.proto" else "rpc"
        text = re.sub(r"//.*", "", file.read_text())
        package = re.search(r"package ([\w.]+);", text)[1]
        for service, body in re.findall(r"^service (\w+) \{(.*?)^}", text, re.DOTALL | re.MULTILINE):
            yield from (f"{kind} /{package}.{service}/{method}" for method in re.findall(r"\brpc (\w+)", body))


def scrape(member):
    with member.open("GET", "/metrics") as response:
        return response.read().decode()


def metrics(member, source):
    """Yields the exported metrics. Those with labels come from the source too, as they appear only after their use."""
    member.call("kv/range", key=b64("folder/key"))
    set_quota(member, "", bytes=1, report_only=True)

    def has_late_metrics():
        member.put("beyond the quota", "value")
        text = scrape(member)
        return all(name in text for name in LATE_METRICS)

    wait_until("the metrics of the quota and of growth", has_late_metrics)
    text = scrape(member)
    for name, kind in re.findall(r"^# TYPE (\S+) (\S+)", text, re.MULTILINE):
        sample = re.search(rf"^{name}(?:_count)?(\{{.*}})? ", text, re.MULTILINE)[1] or ""
        yield " ".join(["metric", name, kind, *sorted(re.findall(r'(\w+)="[^"]*"', sample))])
    declaration = r'(counter|gauge|histogram)_vec\(\s*"(\w+)",\s*"(?:[^"\\]|\\.)*",\s*&\[(.*?)]'
    for kind, name, labels in re.findall(declaration, (source / "src/base/metrics.rs").read_text(), re.DOTALL):
        yield " ".join(["metric", name, kind, *sorted(re.findall(r"\w+", labels))])


def chart_values(schema, path=()):
    for choice in schema.get("enum", []):
        yield f"chart-choice {'.'.join(path)} {json.dumps(choice)}"
    for name, child in schema.get("properties", {}).items():
        yield f"chart-value {'.'.join((*path, name))}"
        yield from chart_values(child, (*path, name))


def record(program, source, work):
    lines = {*command_line(program), *settings(program, source), *rpcs(source)}
    lines.update(chart_values(json.loads((source / "charts/revgate/values.schema.json").read_text())))
    with Member(program, work / "interfaces", []) as member:
        member.wait_until_ready()
        lines.update(routes(member, source))
        lines.update(metrics(member, source))
    return "".join(f"{line}\n" for line in sorted(lines))
