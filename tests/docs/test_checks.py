"""Shows that each check of the manual finds its fault, and accepts the correct form. Needs the variable REVGATE."""

import os
import re
import subprocess
import tempfile
import unittest
from pathlib import Path

import commands
import execute
import figures
import links
import reference
from pages import ROOT

REVGATE = os.environ["REVGATE"]


def shell(code):
    return f"```sh\n{code}\n```\n"


class Checks(unittest.TestCase):
    def repository(self, page, others=None):
        """Returns a repository whose README links to docs/page.md."""
        root = Path(self.enterContext(tempfile.TemporaryDirectory())).resolve()
        subprocess.run(["git", "init", "--quiet", root], check=True)
        (root / "docs").mkdir()
        texts = {"README.md": "[page](docs/page.md)\n", "docs/page.md": f"# Title\n\n{page}\n", **(others or {})}
        for name, text in texts.items():
            (root / name).parent.mkdir(parents=True, exist_ok=True)
            (root / name).write_text(text)
        return root

    def assert_finds(self, error, errors):
        self.assertEqual(len(errors), 1, errors)
        self.assertIn(error, errors[0])

    def test_chooses_no_port_that_browsers_refuse(self):
        script = " ".join(f"localhost:{port}" for port in range(2000, 2300))
        ports = {port for _ in range(20) for port in re.findall(r":(\d+)", execute.with_free_ports(script))}
        self.assertGreaterEqual(len(ports), 300)
        self.assertEqual(ports & {"1719", "1720", "1723", "2049"}, set())

    def test_finds_faults_in_pages(self):
        for good, bad, error in [
            ("[a](../README.md)", "[a](other.md)", "missing file"),
            ('<img src="page.md">', '<img src="other.png">', "missing file"),
            ("[a](#title)", "[a](#other)", "missing heading"),
            ("`docs/page.md`", "`docs/other.md`", "missing file"),
            ("x" * 160, "x" * 161, "more than 160 characters"),
        ]:
            with self.subTest(error):
                self.assertEqual(list(links.errors(self.repository(good))), [])
                self.assert_finds(error, list(links.errors(self.repository(bad))))

    def test_finds_references_from_other_files(self):
        for good, bad, error in [
            ("// See docs/page.md.", "// See docs/other.md.", "missing file"),
            ("url: docs/page.md#title", "url: docs/page.md#other", "missing heading"),
            (r'"see \"Title\" in docs/page.md"', r'"see \"Other\" in docs/page.md"', "missing heading"),
        ]:
            with self.subTest(bad):
                self.assertEqual(list(links.errors(self.repository("", {"main.rs": good}))), [])
                self.assert_finds(error, list(links.errors(self.repository("", {"main.rs": bad}))))

    def test_finds_a_page_that_the_readme_does_not_lead_to(self):
        other = {"docs/other.md": "[itself](other.md)"}
        self.assertEqual(list(links.errors(self.repository("[other](other.md)", other))), [])
        self.assert_finds("docs/other.md: no chain of links", list(links.errors(self.repository("", other))))

    def test_finds_a_manual_with_too_many_pages(self):
        pages = {f"docs/{number}.md": "" for number in range(24)}
        self.assertEqual(list(links.size_errors(self.repository("", pages))), [])
        self.assert_finds("27 pages", list(links.size_errors(self.repository("", pages | {"docs/more.md": ""}))))

    def test_finds_a_reference_that_differs_from_the_program(self):
        program = reference.read_program(REVGATE)
        for page, good, bad, error in [
            ("limits", ", `hashkv`", "", "the manual lacks POST /v3/maintenance/hashkv"),
            ("limits", "GET /revision", "GET,PUT /revision", "the program lacks PUT /revision"),
            ("settings", "`--rejoin`", "", "the manual lacks --rejoin"),
            ("settings", "`--rejoin`", "`--rejoin`, `--other`", "the program lacks --other"),
            ("settings", "`300ms`", "`1s`", "the default of --warning-unary-request-duration"),
            ("monitoring", "`os_fd_used`", "", "the manual lacks os_fd_used"),
            ("monitoring", "`os_fd_used`", "`os_fd_used`, `etcd_other`", "the program lacks etcd_other"),
            ("monitoring", "rate(revgate_", "rate(revgate_other_", "a query uses the unknown metric"),
            ("monitoring", "`revgate_mode` |", "`revgate_mode` | Other.", "outdated"),
        ]:
            with self.subTest(error):
                check, text = reference.CHECKS[f"docs/{page}.md"], (ROOT / f"docs/{page}.md").read_text()
                self.assert_finds(error, [*set(check(text.replace(good, bad), program)) - set(check(text, program))])

    def test_finds_a_readme_with_only_the_better_figures(self):
        put, get = figures.etcd("grpc-k8s: cluster-put-1 requests/s"), figures.etcd("cluster: get requests/s")
        watch, time = figures.etcd("grpc-k8s: watch requests/s"), figures.etcd("cluster-snapshot: catch-up s")
        rate, cpu, size = figures.peer("valkey", "put: rate"), figures.peer("valkey", "put: CPU"), figures.etcd("MiB")
        ratios = {put: "1.06", get: "3.60", watch: "0.78", time: "1.08", rate: "0.49", cpu: "3.57", size: "12"}
        cluster, against_etcd, *_ = figures.LABELS
        complete = dict(zip(figures.LABELS, [put, watch, rate, cpu, size], strict=True))
        unlabeled = {name.replace(against_etcd, "events"): figure for name, figure in complete.items()}
        self.assertEqual(list(figures.selection_errors(complete, ratios)), [])
        for sources, changed, error in [
            (complete | {cluster: get}, {}, "cluster-put-1"),
            (complete, {get: "1.01"}, "get requests/s"),
            (unlabeled, {}, "watch requests/s"),
            (complete | {f"other {cluster}": get}, {}, cluster),
            (complete, {time: "3.89"}, "catch-up s'"),
            (complete, {figures.peer("nats", "get: rate"): "0.40"}, "get: rate"),
            (complete, {figures.etcd("file MB"): "13"}, "file MB"),
        ]:
            with self.subTest(sources=sources, changed=changed):
                self.assert_finds(error, list(figures.selection_errors(sources, ratios | changed)))

    def test_finds_a_figure_that_differs_from_its_page(self):
        readme, pages = (ROOT / "README.md").read_text(), figures.read_pages()
        correct = figures.with_table(readme, pages, figures.SOURCES)
        for row in figures.TABLE.search(correct)[0].splitlines()[2:]:
            for wrong in row.replace("×", "1×"), row.replace(": ", ": 1"), row.removesuffix(" |") + "2 |":
                with self.subTest(wrong):
                    self.assertEqual(figures.with_table(correct.replace(row, wrong), pages, figures.SOURCES), correct)
        for page, words in ("PEERS.md", "two cores of an? "), ("BENCHMARKS.md", "servers: revgate "):
            changed = pages | {page: re.sub(words, r"\g<0>9", pages[page])}
            self.assertNotEqual(figures.with_table(correct, changed, figures.SOURCES), correct)
        with self.assertRaisesRegex(ValueError, "must link to benches/BENCHMARKS.md#cloud-volumes"):
            figures.with_table(correct.replace("#cloud-volumes", ""), pages, figures.SOURCES)
        verdicts = [figures.verdict(figures.etcd(name), "0.5") for name in ("requests/s", "p99 ms", "file MB")]
        self.assertEqual(verdicts, ["2.0× slower", "2.0× faster", "2.0× smaller"])
        weaker = "| load | relative to etcd |\n| --- | --- |\n| time of a start | 99 (98 to 100) |\n"
        with self.assertRaisesRegex(ValueError, "time of a start"):
            figures.with_table(correct, pages | {"OTHER.md": weaker}, figures.SOURCES)

    def command_errors(self, page):
        root = self.repository(page)
        for name in ".ci", "charts", "Cargo.toml", "benches":
            (root / name).symlink_to(ROOT / name)
        return commands.Checker(root, REVGATE).errors()

    def test_finds_faults_in_commands(self):
        for page, good, bad, error in [
            (shell("echo %s"), "'a'", "'a", "invalid shell"),
            (shell("true=1 %s get pods"), "kubectl", "kubctl", "unknown program"),
            (shell("revgate snapshot %s a.db"), "save", "safe", "unknown command"),
            (shell("a=$(revgate get \\\n  a %s | jq .)"), "--stale", "--data-dir", "unknown flag"),
            (shell('echo "$(revgate %s a)"'), "get", "fetch", "unknown command"),
            ("```console\n$ revgate ls %s\nname\n```", "-l", "-z", "unknown flag"),
            ("```ini\nExecStart=/bin/revgate serve %s a\n```", "--name", "--nome", "unknown flag"),
            ("Run `revgate member\n%s NAME`.", "promote", "demote", "unknown command"),
            ("Set `%s`.", "--plain-http=false", "--plain=false", "unknown flag"),
            ("Use `get %s 60s`.", "--wait", "--ttl", "unknown flag"),
            ("`.ci/run quick %s`", "manual", "handbook", "unknown suite"),
            ("`.ci/run %s -- -k quota`", "space", "room", "unknown suite"),
            (shell("helm upgrade kv charts/revgate --set %s=1"), "backup.keep", "backup.kept", "unknown value"),
            ("`--set config.settings.%s=1`", "max-wals", "max-logs", "unknown value"),
            (shell("cargo bench --bench %s"), "gateway", "door", "unknown target"),
        ]:
            with self.subTest(page % bad):
                self.assertEqual(self.command_errors(page % good), [])
                self.assert_finds(error, self.command_errors(page % bad))

    def test_finds_commands_that_fail(self):
        for page, good, bad in [
            (shell("curl localhost:2379/kv/%s | jq ."), "a", "missing"),
            (shell("curl -N --max-time 1 'localhost:2379/kv/%s?watch&since=1'"), "a", "missing"),
            (shell("revgate get %s"), "a", "missing"),
            (shell("revgate serve --quota-backend-bytes %s"), "2GiB", "2G"),
            ("```python\nassert %s\n```\n", "True", "False"),
        ]:
            with self.subTest(page % bad):
                text = f"<!-- test setup: revgate put a 1 -->\n{page}{shell('echo end')}"
                self.assertIsNone(execute.failure(REVGATE, list(execute.steps(text % good))))
                self.assertIsNotNone(execute.failure(REVGATE, list(execute.steps(text % bad))))

    def test_runs_nothing_that_leaves_the_temporary_directory(self):
        for code in "systemctl stop a", "revgate serve --data-dir /var/lib/a", "revgate ls --endpoint http://a.example":
            self.assertEqual(list(execute.steps(shell(code))), [None])

    def test_runs_a_server_that_names_the_origin_of_a_page(self):
        code = "revgate serve --cors https://app.example"
        self.assertEqual(list(execute.steps(shell(code))), [code + "\n"])


if __name__ == "__main__":
    unittest.main()
