"""Derives a damage from a seed, and applies it to the files of a member."""

import contextlib
import itertools
import random
from dataclasses import dataclass
from pathlib import Path

from layout import PAGE, DataFile, Region, Unreadable, log_records, purged_index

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


def stored_records(content: bytes) -> set[tuple[str, bytes, bytes]]:
    return {(bucket, *pair) for bucket, pairs in DataFile(content).records.items() for pair in pairs.items()}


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
        target = f"{self.target.label}, {self.target.name}" if self.target.name else self.target.label
        return f"{self.path.name} at {self.offset} ({target}{end}), {len(self.hits)} regions in use changed"

    def proof(self) -> str | None:
        """Returns the reason why the damage is harmless or gone, if any. No process may write the files meanwhile."""
        if not self.hits:
            return "no byte in use changed"
        if self.path.suffix == ".wal":
            return self._proof_in_log()
        try:
            return self._proof_in_data_file(self.path.read_bytes())
        except (Unreadable, FileNotFoundError):
            return None

    def _left_in(self, now: bytes) -> set[Region]:
        return {hit for hit in self.hits if cut(now, hit.start, hit.end) == cut(self.after, hit.start, hit.end)}

    def _proof_in_log(self) -> str | None:
        if later := sorted(path for path in self.path.parent.glob("*.wal") if path > self.path):
            last_index = int(later[0].stem.partition("-")[2], 16) - 1
            if last_index <= max(purged_index(path.read_bytes()) for path in later):
                return "the entries of the segment are purged"
        if not self.path.exists():
            return None
        left = self._left_in(self.path.read_bytes())
        # A start cuts the log at an incomplete record, so the bytes after that record are no longer in use.
        if not left or (self.ends_log and self.hits[0] not in left):
            return "the records are overwritten"
        return None

    def _proof_in_data_file(self, now: bytes) -> str | None:
        current, altered = stored_records(now), set()
        with contextlib.suppress(Unreadable):
            before, after = stored_records(self.before), stored_records(self.after)
            if before == after:
                return "no record changed"
            # Without its newest meta page, a file has the intact records of the commit before.
            if all(hit.label != "meta page" for hit in self.hits):
                altered = after - before
        # A commit can copy a damaged record to another page.
        if altered.isdisjoint(current) and self._left_in(now).isdisjoint(DataFile(now).regions):
            return "the records are overwritten"
        return None


def inflict(kind: str, files: Files, earlier: Files, seed: str) -> Damage:
    """Damages one of `files`, which no process may write meanwhile. A lost write restores a page from `earlier`."""

    # Each candidate draws its own number, and the highest wins. Further records therefore rarely change the choice.
    def draw(subject: str) -> float:
        return random.Random(f"{seed} {subject}").random()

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
    choice = draw("place")
    if choice < ANYWHERE_SHARE:
        path = list(files)[int(draw("file") * len(files))]
        target = Region("anywhere", 0, len(files[path]))
    elif is_log and choice < ANYWHERE_SHARE + LOG_END_SHARE:
        path, target = last_path, last
    else:
        labels = sorted({region.label for _, region in targets})
        label = max(labels, key=lambda label: draw(label) ** (1 / LABEL_WEIGHTS.get(label, 1)))
        path, target = max((each for each in targets if each[1].label == label), key=lambda each: draw(each[1].name))

    before, offset = files[path], target.start + int(draw("offset") * (target.end - target.start))
    page = offset - offset % PAGE
    with path.open("r+b") as file:
        if kind == "truncation":
            offset = offset if draw("cut") < 0.5 else page
            file.truncate(offset)
        elif kind == "flipped bit":
            file.seek(offset)
            file.write(bytes([before[offset] ^ 1 << int(draw("bit") * 8)]))
        else:
            if kind == "misplaced page":
                others = sorted({region.start - region.start % PAGE for region in used[path]} - {page}) or [page + PAGE]
                source = others[int(draw("source") * len(others))]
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
