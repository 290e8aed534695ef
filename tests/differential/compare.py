"""Compares two responses by path. Masks values that always differ."""

import re

ABSENT = "(absent)"
# Fields whose values differ between servers or runs. Their presence and type are compared.
MASKED = {
    "cluster_id", "member_id", "raft_term", "raftIndex", "raftTerm", "raftAppliedIndex", "dbSize", "dbSizeInUse",
    "storageVersion", "memberID", "etcdserver", "etcdcluster", "storage", "token",
}
SOFTWARE_VERSION = re.compile(r"\d+\.\d+.*")
SAVED_LENGTH_MIN = 8
# Marks cases in intended.md in which etcd may not respond.
SILENCES = ("silence: True -> (absent)", "*: * -> *")


def masked(value, server, saved, name=None, parent=None):
    """Replaces ids, ports and saved values by their names."""
    if isinstance(value, dict):
        return {key: masked(inner, server, saved, key, name) for key, inner in value.items()}
    if isinstance(value, list):
        return [masked(inner, server, saved, name, name if isinstance(inner, dict) else parent) for inner in value]
    own_id = name == "ID" and parent in ("members", "member") or name == "leader" and isinstance(value, str)
    version = name == "version" and isinstance(value, str) and SOFTWARE_VERSION.fullmatch(value)
    if name in MASKED and value != "" or own_id or version:
        return f"<{name}>"
    if isinstance(value, str):
        return masked_text(value, server, saved)
    return value


def masked_text(text, server, saved):
    # Go's protobuf library prints one or two spaces, depending on a hash of the program.
    text = text.replace("  alarm:", " alarm:")
    for name, value in saved.items():
        if isinstance(value, str) and len(value) >= SAVED_LENGTH_MIN:
            text = text.replace(value, f"<{name}>")
    return text.replace(f":{server.port}", ":<port>").replace(f":{server.peer_port}", ":<peer port>")


def differences(etcd, ours):
    """Returns the differences as lines: `path: etcd's value -> our value`."""
    left, right = dict(_flat("", etcd)), dict(_flat("", ours))
    paths = [*left, *(path for path in right if path not in left)]
    return [
        Difference(path, left.get(path, ABSENT), right.get(path, ABSENT), right)
        for path in paths
        if left.get(path, ABSENT) != right.get(path, ABSENT)
    ]


class Difference:
    """A path at which the responses differ. `context` contains all paths of revgate's response."""

    def __init__(self, path, etcd, ours, context):
        self.text = f"{path}: {etcd} -> {ours}"
        self.beside, self.context = path.rpartition(".")[0], context

    def matches(self, pattern):
        """True if a pattern of intended.md matches. `{.name}` in it is the value of that sibling field in revgate's response."""

        def value(match):
            return str(self.context.get(f"{self.beside}.{match.group(1)}", ABSENT))

        return _matches(re.sub(r"\{\.(\w+)\}", value, pattern), self.text)


def _flat(path, value):
    if isinstance(value, dict) and value:
        for key, inner in value.items():
            yield from _flat(f"{path}.{key}" if path else key, inner)
    elif isinstance(value, list) and value:
        for at, inner in enumerate(value):
            yield from _flat(f"{path}.{at}", inner)
    else:
        yield path, value if isinstance(value, str) else repr(value)


class Intended:
    """The tables of intended differences. Each row has patterns of cases, patterns of differences, and a reason. Patterns are in backticks,
    and `*` matches everything."""

    def __init__(self, paths):
        self.rows = []
        for path in paths:
            for number, line in enumerate(path.read_text(encoding="utf-8").splitlines(), 1):
                cells = [cell.strip() for cell in line.strip().strip("|").split(" | ")]
                if not line.startswith("| `") or len(cells) != 3:
                    continue
                cases, lines = (re.findall(r"`([^`]+)`", cell) for cell in cells[:2])
                self.rows.append(((path, number), cases, lines, cells[2]))
        self.used = set()

    def unexpected(self, case_id, lines):
        """Returns the differences that no row lists. Marks the rows that match as used."""
        left = []
        for line in lines:
            known = False
            for place, cases, patterns, _ in self.rows:
                for case in cases:
                    if _matches(case, case_id) and any(line.matches(pattern) for pattern in patterns):
                        self.used.add((place, case))
                        self.used.update((place, pattern) for pattern in patterns if line.matches(pattern))
                        known = True
            if not known:
                left.append(line)
        return left

    def is_silence(self, case_id):
        """True if etcd is expected not to respond."""
        return any(
            any(line in lines for line in SILENCES) and any(_matches(case, case_id) for case in cases)
            for _, cases, lines, _ in self.rows
        )

    def unneeded(self, page, themes):
        """Returns errors for the rows of a page that belong to these themes and match no difference."""
        for (path, number), cases, patterns, _ in self.rows:
            if path != page or not all(case.split("/")[0] in themes for case in cases if "/" in case):
                continue
            for pattern in [*cases, *patterns]:
                if ((path, number), pattern) not in self.used:
                    yield f"{path.name}:{number}: `{pattern}` is listed but does not occur"


def _matches(pattern, text):
    return re.fullmatch(".*".join(map(re.escape, pattern.split("*"))), text, re.DOTALL) is not None
