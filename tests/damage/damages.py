"""Derives a damage from a seed, and applies it to the files of a member."""

import itertools
import random
from dataclasses import dataclass
from pathlib import Path

from layout import PAGE, DataFile, Region, Unreadable, log_records

SIZES = {"follower": 3, "leader": 3, "single": 1, "two of three": 3, "two of five": 5}
STATES = ("terminated", "killed", "running")
KINDS = ("flipped bit", "zeroed page", "lost write", "misplaced page", "truncation")
FILES = ("data file", "log")
# Share of the damages whose position ignores which bytes are in use.
ANYWHERE_SHARE = 0.1
# Share of the damages of a log that aim at its last record, where damage resembles an interrupted write.
LOG_END_SHARE = 0.2
# Most labels belong to small buckets. Without weights, few damages would hit keys and values.
LABEL_WEIGHTS = {"key: value": 6, "key: large value": 3, "key: key": 2, "leaf header": 2, "log entry": 4}

Files = dict[Path, bytes]


@dataclass(frozen=True)
class Plan:
    seed: int
    victim: str
    state: str
    kind: str
    file: str

    def __str__(self) -> str:
        return f"seed {self.seed} ({self.victim}, {self.state}, {self.kind} in the {self.file})"


def plan(seed: int) -> Plan:
    """Returns the plan of a seed. Each 240 consecutive seeds contain all combinations."""
    victims = ("follower", "leader", "single", "two of three", "follower", "leader", "single", "two of five")
    combinations = list(itertools.product(KINDS, FILES))
    round_number, cell = divmod(seed, len(victims) * len(STATES))
    random.Random(cell).shuffle(combinations)
    kind, file = combinations[round_number % len(combinations)]
    return Plan(seed, victims[cell % len(victims)], STATES[cell % len(STATES)], kind, file)


def read_files(data_dir: Path, file: str) -> Files:
    """Returns the content of the data file, or of the log's segments in their order."""
    files = {}
    for path in sorted(data_dir.glob("member/snap/db" if file == "data file" else "member/wal/*.wal")):
        try:
            files[path] = path.read_bytes()
        except FileNotFoundError:
            continue  # The member purged the segment.
    return files


def regions(path: Path, content: bytes) -> list[Region]:
    return list(log_records(content)) if path.suffix == ".wal" else DataFile(content).regions


def cut(content: bytes, start: int, end: int) -> bytes:
    """Returns a part of a file, with zeros for the bytes beyond its end."""
    return content[start:end].ljust(end - start, b"\0")


@dataclass(frozen=True)
class Damage:
    path: Path
    target: Region
    offset: int
    before: bytes
    after: bytes
    # The regions in use whose content changed.
    hits: list[Region]
    # True if no intact record of the log follows the damage, as after an interrupted write.
    ends_log: bool

    def __str__(self) -> str:
        end = ", the end of the log" if self.ends_log else ""
        return f"{self.path.name} at {self.offset} ({self.target.label}{end}), {len(self.hits)} regions in use changed"

    def remains(self) -> bool:
        """Returns true if damaged bytes are still in the file, and still in use."""
        try:
            now = self.path.read_bytes()
        except FileNotFoundError:
            return False
        left = {hit for hit in self.hits if cut(now, hit.start, hit.end) == cut(self.after, hit.start, hit.end)}
        try:
            return bool(left) and (self.path.suffix == ".wal" or not left.isdisjoint(DataFile(now).regions))
        except Unreadable:
            return True


def inflict(kind: str, files: Files, earlier: Files, rng: random.Random) -> Damage:
    """Damages one of `files`, which no process may write meanwhile. A lost write restores a page from `earlier`."""
    used = {path: regions(path, content) for path, content in files.items()}
    targets = [(path, region) for path in files for region in used[path]]
    last_path, last = targets[-1]
    is_log = last_path.suffix == ".wal"
    if kind == "lost write":
        targets = [
            (path, region)
            for path, region in targets
            if cut(earlier.get(path, b""), region.start, region.end) != files[path][region.start : region.end]
        ] or targets
    choice = rng.random()
    if choice < ANYWHERE_SHARE:
        path = rng.choice(list(files))
        target = Region("anywhere", 0, len(files[path]))
    elif is_log and choice < ANYWHERE_SHARE + LOG_END_SHARE:
        path, target = last_path, last
    else:
        labels = sorted({region.label for _, region in targets})
        (label,) = rng.choices(labels, [LABEL_WEIGHTS.get(label, 1) for label in labels])
        path, target = rng.choice([(path, region) for path, region in targets if region.label == label])

    before, offset = files[path], rng.randrange(target.start, target.end)
    page = offset - offset % PAGE
    with path.open("r+b") as file:
        if kind == "truncation":
            offset = rng.choice((offset, page))
            file.truncate(offset)
        elif kind == "flipped bit":
            file.seek(offset)
            file.write(bytes([before[offset] ^ 1 << rng.randrange(8)]))
        else:
            if kind == "misplaced page":
                others = sorted({region.start - region.start % PAGE for region in used[path]} - {page}) or [page + PAGE]
                source = rng.choice(others)
                content = cut(before, source, source + PAGE)
            elif kind == "lost write" and is_log and target is last:
                # The block as it was before its last record.
                content = cut(before[: target.start], page, page + PAGE)
            else:
                content = cut(earlier.get(path, b"") if kind == "lost write" else b"", page, page + PAGE)
            offset = file.seek(page)
            file.write(content[: len(before) - page])
    after = path.read_bytes()
    hits = [part for part in used[path] if cut(after, part.start, part.end) != before[part.start : part.end]]
    return Damage(path, target, offset, before, after, hits, is_log and path == last_path and last in hits)
