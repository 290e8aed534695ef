"""A pytest plugin that selects scenarios by their names, MODULE.CLASS.TEST, and reports how to repeat failures."""


def name_of(test):
    return test.nodeid.rpartition("/")[2].replace(".py::", ".").replace("::", ".")


def pytest_addoption(parser):
    parser.addoption("--scenarios", default="", help="run only scenarios whose name contains one of these words")
    parser.addoption("--repeat", default="", help="line to print for a failed scenario, with {} for its name")


def pytest_configure(config):
    config.addinivalue_line("markers", "central: also runs against older versions of etcd")
    config.addinivalue_line("markers", "long_only: is omitted from the short form of the suite")


def pytest_collection_modifyitems(config, items):
    words = config.option.scenarios.split() or [""]
    items[:] = [item for item in items if any(word in name_of(item) for word in words)]


def pytest_terminal_summary(terminalreporter, config):
    """Prints the tracebacks after the logs of the servers, because `.ci/run` shows only the end of the output."""
    reports = [each for group in terminalreporter.stats.values() for each in group if hasattr(each, "failed")]
    failures = [report for report in reports if report.failed]
    for report in reports:
        if report.when == "teardown" and any(failure.nodeid == report.nodeid for failure in failures):
            terminalreporter.line(f"output of {name_of(report)}:\n{report.capstdout}{report.capstderr}")
    for report in failures:
        terminalreporter.line(f"FAILED: {report.head_line}\n{report.longreprtext}")
        terminalreporter.line(config.option.repeat.format(name_of(report).removesuffix(".py")))
