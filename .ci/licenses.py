"""Prints what the released programs contain of other projects, with the licence texts and notices.

Usage: python3 .ci/licenses.py PROGRAM=FOLDER...

It copies each crate's own files, also those of C code inside it. Which licences are allowed is in deny.toml.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path


def run(*command):
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


# One list holds for both, so a crate that only one of them links is in it too.
TARGETS = ["aarch64-unknown-linux-musl", "x86_64-unknown-linux-musl"]
LEGAL_FILE = re.compile(r"((un)?licen[cs]e|copying|copyright|notice)(?!.*\.rs$)", re.IGNORECASE)
STANDARD_TEXTS = Path(run("rustc", "--print", "sysroot").strip(), "share/doc/rust/licenses")

# What each program contains besides crates: the name, the licence, and the files with its text.
RUNTIME = [
    ("libunwind and the memory functions of libc, of LLVM", "Apache-2.0 WITH LLVM-exception", ["Apache-2.0.txt", "LLVM-exception.txt"]),
    ("musl", "MIT", ["/usr/share/doc/musl/copyright"]),
    ("Rust's standard library", "(MIT OR Apache-2.0) AND Unicode-3.0", ["Apache-2.0.txt", "Unicode-3.0.txt"]),
]
# What `quorate` contains as a copy in this repository.
COPIES = [("flagd's schemas, of the OpenFeature Maintainers", "Apache-2.0", ["Apache-2.0.txt"])]


def crates(program, folder):
    """The metadata of other projects' crates that are linked into a program."""
    manifest = ["--locked", "--manifest-path", f"{folder}/Cargo.toml"]
    targets, platforms = ([f"{option}={target}" for target in TARGETS] for option in ("--target", "--filter-platform"))
    # Only `cargo tree` knows the features of this one program.
    tree = run("cargo", "tree", *manifest, "-p", program, *targets, "--edges=normal,no-proc-macro", "--prefix=none")
    linked = {tuple(line.split()[:2]) for line in tree.splitlines()}
    packages = json.loads(run("cargo", "metadata", *manifest, "--format-version=1", *platforms))["packages"]
    return [crate for crate in packages if crate["source"] and (crate["name"], f"v{crate['version']}") in linked]


def describe(crate):
    """A crate in the form of RUNTIME. One without a file gets its authors and the standard text of its licence."""
    name, licence = f"{crate['name']} {crate['version']}", crate["license"]
    folder = Path(crate["manifest_path"]).parent
    files = sorted(path for path in folder.rglob("*") if LEGAL_FILE.match(path.name) and path.is_file())
    if not any(path.parent == folder for path in files):
        standard = [f"{choice}.txt" for choice in re.split(" OR |/", licence) if (STANDARD_TEXTS / f"{choice}.txt").exists()]
        if not standard:
            sys.exit(f"{name} has no licence file, and {STANDARD_TEXTS} has no text for {licence}")
        files.append(min(standard))
        if crate["authors"]:
            name += ", by " + ", ".join(author.split(" <")[0] for author in crate["authors"])
    return name, licence, files


def main(*programs):
    rows, texts = defaultdict(list), defaultdict(set)
    for program, folder in (argument.split("=") for argument in programs):
        parts = [*map(describe, crates(program, folder)), *RUNTIME, *(COPIES if program == "quorate" else [])]
        for name, licence, files in parts:
            rows[name, licence].append(program)
            for file in files:
                texts[(STANDARD_TEXTS / file).read_text(errors="replace").strip()].add(name)

    print("Quorate's programs contain the following software. The licence texts and notices follow the list.\n")
    for (name, licence), users in sorted(rows.items()):
        print(f"{name}: {licence} (in {', '.join(users)})")
    for text, names in texts.items():
        print("", "=" * 80, *sorted(names), "-" * 80, text, sep="\n")


main(*sys.argv[1:])
