"""Checks that the README's table repeats the pages in benches/, and marks the weakest results of all of them.

With --write, generates the table after a new run.
"""

import re
import sys
from typing import NamedTuple

from pages import ROOT

HEADER = "| measurement | against | ratio | version, processor |\n| --- | --- | --- | --- |\n"
TABLE = re.compile(re.escape(HEADER) + r"(?:\|.*\n)*")
# PEERS.md names the versions of the other stores only.
PEERS_VERSION = "1.1.0"
STORES = {"etcd": "etcd", "nats": "NATS KV", "valkey": "Valkey"}


class Figure(NamedTuple):
    page: str
    store: str
    name: str


def etcd(name):
    return Figure("BENCHMARKS.md", "etcd", name)


def peer(store, name):
    return Figure("PEERS.md", store, name)


# The rows of the README's table.
SOURCES = {
    "puts per second over HTTP, 64 clients": etcd("put-64: requests/s"),
    "events per second to 1,000 WebSockets on `/v3/watch`": etcd("fan-out: deliveries/s"),
    "resident memory after a restart with 1,000,000 keys": etcd("restart: resident MiB after start"),
    "puts per second over gRPC, one client, three members (the weakest cluster load)": etcd(
        "grpc-k8s: cluster-put-1 requests/s"
    ),
    "events per second to 1,000 gRPC watches (the weakest rate against etcd)": etcd("grpc-k8s: watch requests/s"),
    "puts per second on `/kv`, 64 clients": peer("nats", "put, 64 clients: rate"),
    "the same (the weakest rate)": peer("valkey", "put, 64 clients: rate"),
    "CPU time of 100 puts in a transaction (**the weakest result for speed**)": peer(
        "valkey", "transaction of 100 puts, 8 clients: CPU"
    ),
    "bytes that a restart writes, a few MB (the weakest result for size)": etcd("MB written by a restart: 500 IOPS"),
}
# Columns that divide revgate's value by that of etcd, or of a tool of etcd.
RATIO_COLUMN = re.compile(r"ratio|relative to `?etcd\w*`?|following member|time until the delete .*|etcd's CPU time")
NUMBER = r"\d[\d,]*(?:\.\d+)?"


def is_size(figure):
    return re.search(r"\b(MiB|MB|KiB|memory)\b|^KB ", figure.name) is not None


def is_rate(figure):
    return re.search(r"/s\b|: rate$|(a|per) second", figure.name) is not None and not is_size(figure)


# Each label marks the weakest of the figures that its function selects.
LABELS = {
    "(the weakest cluster load)": lambda figure: is_rate(figure) and re.search(r"\bcluster[-:]", figure.name),
    "(the weakest rate against etcd)": lambda figure: is_rate(figure) and figure.store == "etcd",
    "(the weakest rate)": is_rate,
    "(**the weakest result for speed**)": lambda figure: not is_size(figure),
    "(the weakest result for size)": is_size,
}


def table_rows(text):
    """Returns the rows of all tables, each with its cells by column."""
    for table in re.findall(r"(?:^\|.*\n)+", text, re.MULTILINE):
        header, _, *rows = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
        subject = ""
        for first, *others in rows:
            # An empty cell and "the same" continue an earlier row.
            if first.startswith("the same"):
                first = subject + first.removeprefix("the same")
            else:
                first = subject = first or subject
            yield dict(zip(header, [first, *others], strict=True))


def number(text):
    return float(text.replace(",", ""))


def comparisons(page, text):
    """Returns each comparison of revgate with another store, and its ratio as the README shows it."""
    for row in table_rows(text):
        name = ": ".join([row["row"], row["value"]]) if "value" in row else next(iter(row.values()))
        for column, cell in list(row.items())[1:]:
            first = re.match(NUMBER, cell)
            if first and column.startswith("revgate / store: ") and not row["store"].startswith("revgate"):
                yield Figure(page, row["store"], f"{name}: {column.split()[-1]}"), first[0]
            elif first and RATIO_COLUMN.fullmatch(column) and (column != "ratio" or "etcd" in row):
                yield Figure(page, "etcd", name if column == "ratio" else f"{name}: {column}"), first[0]
            elif (pair := re.match(rf"({NUMBER}) / ({NUMBER})", cell)) and number(pair[2]):
                yield Figure(page, "etcd", f"{name}: {column}"), f"{number(pair[1]) / number(pair[2]):.3g}"


def read_pages():
    return {page.name: page.read_text() for page in sorted(ROOT.glob("benches/*.md"))}


def origin(figure, text):
    """Returns the version of revgate and the processor, as far as the page of the figure names them."""
    if figure.page == "PEERS.md":
        return f"{PEERS_VERSION}, " + re.search(r"two\s+cores\s+of\s+an?\s+(.+?)\s+in\s", text)[1]
    run = text.partition("<!-- measured: begin -->")[2].partition("<!-- measured: end -->")[0]
    if figure not in dict(comparisons(figure.page, run)):
        section = next(part for part in text.split("\n## ") if figure in dict(comparisons(figure.page, part)))
        named = re.search(r"build of (\d\S*) on two cores of an? (.+?)\. ", " ".join(section.split()))
        return ", ".join(named.groups()) if named else "not recorded"
    return ", ".join(re.search(rf"\n- {name} (.+?)(,| \()", run)[1] for name in ("servers: revgate", "processor:"))


def selection_errors(sources, ratios):
    """Returns an error for each weakest result that is missing, or has a wrong label."""
    # More is better for a rate, and less for every other value.
    gains = {figure: number(ratio) ** (1 if is_rate(figure) else -1) for figure, ratio in ratios.items()}
    for label, selects in LABELS.items():
        weakest = min(filter(selects, gains), key=gains.get)
        if [figure for name, figure in sources.items() if label in name] != [weakest]:
            yield f"README.md must show {weakest}, and call only that {label}"


def with_table(readme, pages, sources):
    """Returns the README with the current figures. Raises ValueError if the selection of rows is wrong."""
    ratios = {figure: ratio for page, text in pages.items() for figure, ratio in comparisons(page, text)}
    errors = [f"the benchmarks lack {figure}" for figure in sources.values() if figure not in ratios]
    errors += selection_errors(sources, ratios)
    if not TABLE.search(readme):
        errors.append("README.md lacks the table of figures")
    if errors:
        raise ValueError("\n".join(errors))
    rows = (
        f"| {name} | {STORES[figure.store]} | {ratios[figure]}× | {origin(figure, pages[figure.page])} |\n"
        for name, figure in sources.items()
    )
    return TABLE.sub(lambda _: HEADER + "".join(rows), readme)


def main():
    readme = ROOT / "README.md"
    try:
        new = with_table(old := readme.read_text(), read_pages(), SOURCES)
    except ValueError as error:
        sys.exit(str(error))
    if sys.argv[1:] == ["--write"]:
        readme.write_text(new)
    elif new != old:
        sys.exit("README.md contradicts the pages in benches/; run `python3 tests/docs/figures.py --write`")


if __name__ == "__main__":
    main()
