"""Checks that the README's table repeats the pages in benches/, and shows or links to their weakest results.

With --write, generates the table after a new run.
"""

import re
import sys
from typing import NamedTuple

from links import anchor_of
from pages import ROOT

HEADER = "| measurement | revgate | other store | revgate is |\n| --- | --- | --- | --- |\n"
TABLE = re.compile(re.escape(HEADER) + r"(?:\|.*\n)*")
ORIGINS = re.compile(r"^Version of revgate and processor: .*$", re.MULTILINE)
# PEERS.md names the versions of the other stores only.
PEERS_VERSION = "1.2.0"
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
    "MiB of memory after a restart with 1,000,000 keys": etcd("restart: resident MiB after start"),
    "puts per second on `/kv`, 64 clients": peer("nats", "put, 64 clients: rate"),
    "µs of CPU time for a transaction of 100 puts (**the weakest result for speed**)": peer(
        "valkey", "transaction of 100 puts, 8 clients: CPU"
    ),
}
# The other weakest results. The README links to their sections.
LINKED = {
    "(the weakest cluster load)": etcd("grpc-k8s: cluster-put-1 requests/s"),
    "(the weakest rate against etcd)": etcd("puts a second, 64 clients, 4 KB: 500 IOPS"),
    "(the weakest rate)": peer("valkey", "put, 64 clients: rate"),
    "(the weakest result for size)": etcd("MB written by a restart: 500 IOPS"),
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


def name_of(row):
    return ": ".join([row["row"], row["value"]]) if "value" in row else next(iter(row.values()))


def comparisons(page, text):
    """Returns each comparison of revgate with another store, and revgate's value divided by the other one."""
    for row in table_rows(text):
        name = name_of(row)
        for column, cell in list(row.items())[1:]:
            first = re.match(NUMBER, cell)
            if first and column.startswith("revgate / store: ") and not row["store"].startswith("revgate"):
                yield Figure(page, row["store"], f"{name}: {column.split()[-1]}"), first[0]
            elif first and RATIO_COLUMN.fullmatch(column) and (column != "ratio" or "etcd" in row):
                yield Figure(page, "etcd", name if column == "ratio" else f"{name}: {column}"), first[0]
            elif (pair := re.match(rf"({NUMBER}) / ({NUMBER})", cell)) and number(pair[2]):
                yield Figure(page, "etcd", f"{name}: {column}"), f"{number(pair[1]) / number(pair[2]):.3g}"


def values(figure, text):
    """Returns the value of revgate and that of the other store, as the page prints them."""
    if figure.page != "PEERS.md":
        [row] = (row for row in table_rows(text) if "etcd" in row and name_of(row) == figure.name)
        return row["revgate"], row["etcd"]
    load, _, kind = figure.name.rpartition(": ")
    column = {"rate": "per second", "CPU": "CPU µs"}[kind]
    cells = {row["store"]: row[column] for row in table_rows(text) if column in row and name_of(row) == load}
    return cells["revgate"].split()[0], cells[figure.store].split()[0]


def gain(figure, ratio):
    """Returns the factor by which revgate is better. More is better for a rate, and less for every other value."""
    return number(ratio) ** (1 if is_rate(figure) else -1)


def verdict(figure, ratio):
    better, worse = ("smaller", "larger") if is_size(figure) else ("faster", "slower")
    factor = gain(figure, ratio)
    return f"{factor:.1f}× {better}" if factor >= 1 else f"{1 / factor:.1f}× {worse}"


def link_to(figure, text):
    section = next(part for part in re.split(r"\n#+ ", text) if figure in dict(comparisons(figure.page, part)))
    return f"benches/{figure.page}#{anchor_of(section.splitlines()[0])}"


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
    gains = {figure: gain(figure, ratio) for figure, ratio in ratios.items()}
    for label, selects in LABELS.items():
        weakest = min(filter(selects, gains), key=gains.get)
        if [figure for name, figure in sources.items() if label in name] != [weakest]:
            yield f"README.md must show {weakest}, and call only that {label}"


def origins_line(sources, pages):
    """Returns the line that names each version and processor once, with its stores if there are several."""
    stores = {}
    for figure in sources.values():
        stores.setdefault(origin(figure, pages[figure.page]), set()).add(STORES[figure.store])
    parts = [f"{name} against {' and '.join(sorted(stores[name]))}" if len(stores) > 1 else name for name in stores]
    return f"Version of revgate and processor: {'; '.join(parts)}."


def with_table(readme, pages, sources):
    """Returns the README with the current figures. Raises ValueError if the selection of rows or links is wrong."""
    ratios = {figure: ratio for page, text in pages.items() for figure, ratio in comparisons(page, text)}
    errors = [f"the benchmarks lack {figure}" for figure in (sources | LINKED).values() if figure not in ratios]
    errors += selection_errors(sources | LINKED, ratios)
    targets = {link_to(figure, pages[figure.page]) for figure in LINKED.values() if figure in ratios}
    errors += [f"README.md must link to {target}" for target in sorted(targets) if f"]({target})" not in readme]
    if not TABLE.search(readme) or not ORIGINS.search(readme):
        errors.append("README.md lacks the table of figures, or the line with their version and processor")
    if errors:
        raise ValueError("\n".join(errors))
    table = HEADER
    for name, figure in sources.items():
        own, other = values(figure, pages[figure.page])
        table += f"| {name} | {own} | {STORES[figure.store]}: {other} | {verdict(figure, ratios[figure])} |\n"
    return ORIGINS.sub(lambda _: origins_line(sources, pages), TABLE.sub(lambda _: table, readme))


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
