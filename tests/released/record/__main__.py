"""Records the data and the interfaces of a release in tests/released/releases/COMMIT. See ../README.md."""

import argparse
import json
import os
import pathlib
import shutil
import subprocess
import tempfile

import interfaces
import rust_paths
import stores

RELEASED = pathlib.Path(__file__).resolve().parents[1]
ROOT = RELEASED.parents[1]


def export(commit, source):
    """Writes the files of a commit. They get the current time, or cargo would reuse the build of another commit."""
    source.mkdir()
    archive = subprocess.check_output(["git", "archive", commit], cwd=ROOT)
    subprocess.run(["tar", "-x", "-m", "-C", source], input=archive, check=True)


def build(source):
    """Returns the program and the description of the library in rustdoc's JSON format."""
    target = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target" / "released")).resolve()
    variables = {**os.environ, "CARGO_TARGET_DIR": str(target), "CARGO_PROFILE_DEV_DEBUG": "0"}
    subprocess.run(["cargo", "build", "--locked", "--bin", "revgate"], cwd=source, env=variables, check=True)
    rustdoc = ["cargo", "rustdoc", "--locked", "--lib", "--", "-Z", "unstable-options", "--output-format", "json"]
    subprocess.run(rustdoc, cwd=source, env={**variables, "RUSTC_BOOTSTRAP": "revgate"}, check=True)
    return target / "debug" / "revgate", target / "doc" / "revgate.json"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("commit")
    parser.add_argument("--built", nargs=2, type=pathlib.Path, metavar=("PROGRAM", "JSON"), help="skip the build")
    parser.add_argument("--lists-only", action="store_true", help="keep the recorded stores")
    arguments = parser.parse_args()
    commit = subprocess.check_output(["git", "rev-parse", "--short=7", arguments.commit], cwd=ROOT, text=True).strip()
    release = RELEASED / "releases" / commit
    release.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as name:
        work = pathlib.Path(name)
        source = work / "source"
        export(commit, source)
        program, rustdoc = (path.resolve() for path in arguments.built or build(source))
        if not arguments.lists_only:
            stores.record(program, source, work, release)
        (release / "interfaces.txt").write_text(interfaces.record(program, source, work))
        shutil.copyfile(source / "charts" / "revgate" / "values.yaml", release / "values.yaml")
        rust_paths.record(json.loads(rustdoc.read_text()), release)
    print(f"recorded {release}; add it to tests/released/main.rs")


main()
