"""Checks cargo's real build plans, without compiling. Usage: python3 .ci/plans.py"""

import functools
import json
import os
import subprocess
import sys

# The plan of `cargo run`, which cannot print its own.
RUN = "build --bin quorate"
# The plan of `.ci/release`, `.ci/pgo` and `cargo install`.
RELEASE = "build --release -p quorate --bin quorate"


@functools.cache
def units(command):
    """The compiled units of a command. Two units with the same `identity` are compiled once."""
    arguments = ["cargo", *command.split(), "--locked", "-Zunstable-options", "--unit-graph"]
    output = subprocess.check_output(arguments, env={**os.environ, "RUSTC_BOOTSTRAP": "1"})
    graph = json.loads(output)["units"]

    @functools.cache
    def identity(index):
        unit = graph[index]
        profile = {**unit["profile"], "name": None}
        dependencies = sorted(identity(dependency["index"]) for dependency in unit["dependencies"])
        return hash(json.dumps([unit["pkg_id"], unit["target"], unit["mode"], unit["features"], profile, dependencies]))

    return [
        {"name": unit["target"]["name"], "features": unit["features"], "identity": identity(index)}
        for index, unit in enumerate(graph)
        if unit["target"]["kind"] != ["custom-build"]
    ]


def with_feature(command, feature):
    return {unit["name"] for unit in units(command) if feature in unit["features"]}


def rules():
    """Each rule, with the crates that break it."""
    for command in [RUN, RELEASE, "build", "build --release --workspace", "test"]:
        yield f"`cargo {command}` must not have `simulated` (decision 29)", with_feature(command, "simulated")
    yield "a release must not have tokio's paused clock", with_feature(RELEASE, "test-util")
    yield "without `lab` there must be no planted bug", with_feature(f"{RELEASE} --no-default-features", "lab")

    tested = {unit["identity"] for unit in units("test")}
    rebuilt = {unit["name"] for unit in units(RUN) if unit["identity"] not in tested}
    yield "`cargo test` must reuse `cargo run`; add the new feature to tests/workspace-hack", rebuilt

    for program in ["tidy", "raft", "storage"]:
        built = {unit["name"] for unit in units(f"test --test {program}")}
        yield f"`cargo test --test {program}` must not build the product", built & {"quorate", "quorate_replica"}


os.chdir(os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
problems = [f"{rule}: {' '.join(sorted(crates))}" for rule, crates in rules() if crates]
if problems:
    sys.exit("\n".join(problems))
