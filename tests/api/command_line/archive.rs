//! What `quorate` does around `quorate-archive`, with a script in its place. That program's own tests
//! have the real encryption.

use std::{fs, os::unix::fs::PermissionsExt as _};

use quorate::testing::Cluster;

use crate::{PROGRAM, shell::Shell};

/// A folder with only `quorate`: the program's own may have a `quorate-archive`.
fn alone() -> tempfile::TempDir {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a folder is made");
    fs::hard_link(PROGRAM, dir.path().join("quorate")).expect("the program is linked");
    dir
}

/// Another process writes the script: a file that this one has open for writing cannot be run.
async fn install(shell: &Shell, dir: &tempfile::TempDir, script: &str) {
    let file = dir.path().join("quorate-archive");
    shell.ok(&format!("cat > '{}' <<'END'\n#!/bin/sh\n{script}\nEND", file.display())).await;
    fs::set_permissions(file, fs::Permissions::from_mode(0o755)).expect("the file exists");
}

#[tokio::test]
async fn archive_commands_run_quorate_archive_or_explain_how_to_install_it() {
    let (dir, shell) = (alone(), Shell::new(&[]));
    let typed = |words: &str| format!("PATH=/nowhere '{}/quorate' {words}", dir.path().display());
    for command in ["archive run --to d", "backup save b --encrypt-to age1x"] {
        shell.expect(&typed(command), 1, "cargo install --locked --path programs/archive").await;
    }
    install(&shell, &dir, r#"echo "<$*> $QUORATE_ENDPOINTS"; exit 7"#).await;
    shell.expect(&typed("--endpoints a:1 archive run --to d"), 7, "<run --to d> a:1").await;
    shell.expect(&typed("archive follow --help"), 7, "<follow --help>").await;
}

#[tokio::test]
async fn an_encrypted_backup_leaves_no_plaintext_and_needs_its_key() {
    let cluster = Cluster::start(1).await;
    let (dir, shell) = (alone(), Shell::new(&cluster.endpoints()));
    let cipher = r#"case "$*" in
        'encrypt --encrypt-to=good') echo age-encryption.org/v1; base64;;
        'encrypt --encrypt-to=full') ! grep -q .;;
        'decrypt --identity good') tail -n +2 | base64 -d;;
        encrypt*) echo 'error: no public key' >&2; exit 2;;
        *) echo 'error: wrong key' >&2; exit 1;;
    esac"#;
    install(&shell, &dir, cipher).await;
    let typed = |line: &str| format!("PATH='{}':$PATH; {line}", dir.path().display());
    let save = "mkdir kept; touch kept/quorate-20200101T000000Z.qrb.age
        quorate backup save kept --keep 1 --encrypt-to good; mv kept/*.qrb.age b
        quorate backup save - --encrypt-to good | quorate backup verify - --identity good";
    shell.expect(&typed(save), 0, "standard input is complete").await;
    for (line, code, text) in [
        ("backup verify b --identity good", 0, "b is complete"),
        ("backup verify b", 1, "b is encrypted"),
        ("up --ephemeral --restore b", 1, "--identity FILE"),
        ("node --data-dir d --restore b --identity bad", 1, "cannot decrypt b: wrong key"),
        ("backup save c --encrypt-to bad", 2, "no public key"),
        ("backup save c --encrypt-to full", 1, "cannot encrypt c"),
        ("archive list", 0, ""),
        ("archive forget none", 69, "none"),
    ] {
        shell.expect(&typed(&format!("quorate {line}")), code, text).await;
    }
    assert_eq!(shell.ok("find . -type f -size +0; ls").await, "./b\nb\nkept\n");
    shell.expect("grep QRBACKUP b", 1, "").await;
}
