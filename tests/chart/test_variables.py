"""Tests that the notes name each environment variable that another setting overrides."""

import json
import re
import subprocess

from parent import notes_in, render
from support import AUTH, CHART, FULLNAME, MUTUAL_TLS, REVGATE, config_file, merged, notes, objects, pods, settings

RETENTION = "ETCD_AUTO_COMPACTION_RETENTION"
BUCKET = {"continuousBackup": {"url": "s3://backups/kv", "retention": "1d", "s3": {"existingSecret": "bucket"}}}


def variables(*names):
    return {"extraEnv": [{"name": name, "value": "secret"} for name in names]}


def remedies(text):
    return dict(re.findall(r"^  ((?:ETCD|REVGATE)_\w+): (.*)$", text, re.MULTILINE))


def test_names_the_variable_and_the_value_but_changes_no_setting():
    values = variables(RETENTION, "ETCD_DATA_DIR", "REVGATE_AUTH_TOKEN_TTL")
    values["extraEnv"].append({"name": "ETCD_LOG_LEVEL", "valueFrom": {"configMapKeyRef": {"name": "a", "key": "b"}}})
    assert remedies(notes(values)) == {
        RETENTION: "set config.autoCompaction.retention",
        "ETCD_DATA_DIR": "remove it, because the chart must set this itself",
        "REVGATE_AUTH_TOKEN_TTL": "set auth.token.ttlSeconds",
        "ETCD_LOG_LEVEL": "set config.logLevel",
    }
    assert "secret" not in notes(values)
    assert settings(objects(values)) == settings(objects())


def test_names_no_variable_that_has_an_effect_or_is_empty():
    values = variables("ETCD_HEARTBEAT_INTERVAL", "ETCD_CERT_FILE", "REVGATE_LOG_LEVEL", "REVGATE_QUORUM_WAIT", "NAME")
    values["extraEnv"].append({"name": RETENTION, "value": ""})
    assert "have no effect" not in notes(values)


def test_names_the_operators_own_setting_that_wins():
    config = {"settings": {"compaction-batch-limit": 5}, "extraArgs": ["--log-level=warn"]}
    names = "ETCD_EXPERIMENTAL_COMPACTION_BATCH_LIMIT", "ETCD_LOG_LEVEL", "ETCD_MAX_TXN_OPS", "REVGATE_MAX_TXN_OPS"
    assert remedies(notes({"config": config}, variables(*names))) == {
        names[0]: "set config.settings.compaction-batch-limit",
        names[1]: "change the flag in config.extraArgs",
        names[2]: "set REVGATE_MAX_TXN_OPS",
    }


def test_a_dependency_names_the_values_of_its_parent_and_the_keys_of_a_secret():
    secret = {
        "kind": "Secret",
        "metadata": {"name": "bucket"},
        "data": {RETENTION: "MQ==", "AWS_ACCESS_KEY_ID": "MQ=="},
    }
    found = remedies(notes_in(render({"store": BUCKET}, installed=[secret])))
    assert found == {RETENTION: "set store.config.autoCompaction.retention"}


def test_names_exactly_the_settings_that_the_server_gets_from_the_chart(tmp_path):
    values = merged(AUTH, MUTUAL_TLS, BUCKET, {"auth": {"serviceAccounts": {"enabled": True}}, "replicaCount": 1})
    rendered = objects(values)
    (container,) = dict(pods(rendered))[FULLNAME]["containers"]
    (file := tmp_path / "revgate.yaml").write_text(config_file(rendered))
    flags = [flag.replace("$(REVGATE_NAME)", "a") for flag in container["args"][1:]] + [f"--config-file={file}"]
    given = {each["name"]: each.get("value") for each in container["env"]}
    url = next(flag for flag in flags if "advertise-peer" in flag).partition("=")[2]
    given |= {"REVGATE_NAME": "a", "REVGATE_INITIAL_CLUSTER": f"a={url}", "REVGATE_FORCE_NEW_CLUSTER": "false"}
    printed = subprocess.run([REVGATE, "config", "print", *flags], env=given, capture_output=True, text=True)
    rows = [line.split() for line in printed.stdout.splitlines()[2:] if line]
    origins = {"ETCD_" + row[0].upper().replace("-", "_"): row[-1] for row in rows}
    assert len(origins) > 100, printed

    found = remedies(notes(values, variables(*origins)))
    assert set(found) == {name for name, origin in origins.items() if origin != "default"}
    schema = json.loads((CHART / "values.schema.json").read_text())
    for path in re.findall(r"(?:^set|or) (\S+)", "\n".join(found.values()), re.MULTILINE):
        node = schema
        for name in path.removesuffix(".quorum-wait").split("."):
            assert name in node["properties"], path
            node = node["properties"][name]
