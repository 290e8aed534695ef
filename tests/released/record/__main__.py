"""Records the data of a release in ../releases/COMMIT, and its interfaces in ../latest. See ../README.md."""

import argparse
import os
import pathlib
import shutil
import subprocess
import tempfile

import backups
import following
import interfaces
import stores

RELEASED = pathlib.Path(__file__).resolve().parents[1]
LATEST = RELEASED / "latest"
ROOT = RELEASED.parents[1]


def export(commit, source):
    """Writes the files of a commit. They get the current time, or cargo would reuse the build of another commit."""
    source.mkdir()
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x", "-m", "-C", source], input=archive, check=True)


def build(source):
    """Returns the path of the program."""
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target" / "released")).resolve()
    directories = {"CARGO_TARGET_DIR": str(target), "CARGO_BUILD_BUILD_DIR": str(target)}
    variables = {**os.environ, **directories, "CARGO_PROFILE_DEV_DEBUG": "0"}
    subprocess.run(["cargo", "build", "--locked", "--bin", "revgate"], cwd=source, env=variables, check=True)
    return target / "debug" / "revgate"


def record_stores(program, work, release):
    etcd = subprocess.check_output([ROOT / ".ci" / "fetch-etcd"], text=True).strip()
    stores.record(program, work, release)
    backups.record(program, work, release)
    following.record(program, etcd, work, release)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("--program", type=pathlib.Path, help="an existing build of the commit")
    parser.add_argument("--lists-only", action="store_true", help="keep the recorded stores")
    arguments = parser.parse_args()
    commit = subprocess.check_output(["git", "rev-parse", "--short=7", arguments.commit], cwd=ROOT, text=True).strip()
    release = RELEASED / "releases" / commit
    release.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as name:
        work = pathlib.Path(name)
        source = work / "source"
        export(commit, source)
        program = (arguments.program or build(source)).resolve()
        if not arguments.lists_only:
            record_stores(program, work, release)
        version = subprocess.check_output([program, "--version"], text=True).split()[1]
        (release / "version.txt").write_text(f"{version}\n")
        (LATEST / "interfaces.txt").write_text(interfaces.record(program, source, work))
        shutil.copyfile(source / "charts" / "revgate" / "values.yaml", LATEST / "values.yaml")
        recipes = (source / "docs" / "recipes.md").read_text()
        (LATEST / "example.rs").write_text(recipes.split("```rust\n")[1].split("```")[0])
    print(f"recorded {release}; add it to tests/released/main.rs")


main()
