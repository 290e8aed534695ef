"""The warning about an ETCD_* variable that another source overrides."""

import re
import subprocess

import pytest
from members import REVGATE, environment, warnings

SOURCES = ["flag", "variable", "file"]
# The name of a setting, the value in etcd's variable, and another value.
SETTINGS = [
    ("auto-compaction-retention", "731h", "947h"),
    ("auto-compaction-retention", "731h", "0"),
    ("quota-backend-bytes", "7310000000", "9470000000"),
    ("initial-cluster-token", "first-secret", "second-secret"),
    ("cors", "https://first.example", ""),
    ("enable-grpc-gateway", "false", "true"),
]


def variable(prefix, setting):
    return f"{prefix}_{setting.upper().replace('-', '_')}"


def given(source, setting, value, directory):
    """Returns the flags and the variables that set a value through a source."""
    file = directory / "revgate.yaml"
    file.write_text(f'{setting}: "{value}"\n')
    flags = {"flag": [f"--{setting}={value}"], "file": [f"--config-file={file}"]}.get(source, [])
    return flags, {variable("REVGATE", setting): value} if source == "variable" else {}


def printed(flags, variables):
    """Returns all output of `config print`, and its warnings."""
    command = [REVGATE, "config", "print", *flags]
    done = subprocess.run(command, env=environment(variables), capture_output=True, text=True, check=True)
    output = done.stdout + done.stderr
    return output, [line for line in output.splitlines() if line.startswith("warning: ")]


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize(("setting", "lost", "effective"), SETTINGS)
def test_config_print_names_an_overridden_variable(tmp_path, source, setting, lost, effective):
    flags, variables = given(source, setting, effective, tmp_path)
    output, said = printed(flags, variables | {variable("ETCD", setting): lost})
    (warning,) = (line for line in said if variable("ETCD", setting) in line)
    assert lost not in (warning if lost == "false" else output)
    assert not effective or effective not in warning.replace(str(tmp_path), "")


@pytest.mark.parametrize("source", SOURCES)
def test_the_log_names_each_overridden_variable(start, tmp_path, source):
    flags, variables = given(source, "initial-cluster-token", "second-secret", tmp_path)
    variables |= {"ETCD_INITIAL_CLUSTER_TOKEN": "first-secret", "ETCD_MAX_TXN_OPS": "731", "ETCD_MAX_WALS": "7"}
    member = start(*flags, "--max-txn-ops=947", **variables)
    (warning,) = warnings(member, "ETCD_INITIAL_CLUSTER_TOKEN")
    assert "second-secret" not in warning and "first-secret" not in member.log_text()
    assert len(warnings(member, "ETCD_MAX_TXN_OPS has no effect")) == 1
    assert warnings(member, "ETCD_MAX_WALS has no effect") == []


@pytest.mark.parametrize("source", SOURCES)
@pytest.mark.parametrize(("setting", "value"), sorted({(setting, value) for setting, value, _ in SETTINGS}))
def test_an_equal_value_causes_no_warning(tmp_path, source, setting, value):
    flags, variables = given(source, setting, value, tmp_path)
    assert printed(flags, variables | {variable("ETCD", setting): value})[1] == []


@pytest.mark.parametrize(
    ("flags", "variables"),
    [
        ([], {"ETCD_MAX_TXN_OPS": "731"}),
        ([], {"ETCD_MAX_TXN_OPS": "731", "REVGATE_MAX_TXN_OPS": ""}),
        (["--max-txn-ops=731"], {"ETCD_MAX_TXN_OPS": ""}),
        (["--max-txn-ops=731"], {"ETCD_MAX_TXN_OPS": "731", "REVGATE_MAX_TXN_OPS": "947"}),
    ],
)
def test_a_variable_that_is_empty_or_has_the_effective_value_causes_no_warning(flags, variables):
    output, said = printed(flags, variables)
    assert re.search(r"^max-txn-ops +731 ", output, re.MULTILINE)
    assert said == []


def test_a_variable_with_the_former_name_of_a_flag_is_named_as_it_is_set():
    former = "ETCD_EXPERIMENTAL_MAX_LEARNERS"
    unopposed, overridden = printed([], {former: "2"})[1], printed(["--max-learners=3"], {former: "2"})[1]
    assert any(former in line for line in set(overridden) - set(unopposed))
