//! Builds the etcd to compare with, once.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::Error;

const VERSION: &str = "v3.7.3";

/// etcd's own module cannot be installed by name, so a module of ours imports it.
const MAIN: &str = r#"package main
import ("os"; "go.etcd.io/etcd/server/v3/etcdmain")
func main() { etcdmain.Main(os.Args) }
"#;

/// The program, in a folder below `target`. Needs Go unless it is there.
pub fn build(target: &Path) -> Result<PathBuf, Error> {
    let folder = target.join(format!("etcd-{VERSION}"));
    if !folder.join("etcd").exists() {
        eprintln!("building etcd {VERSION}");
        fs::create_dir_all(&folder)?;
        fs::write(folder.join("go.mod"), "module rival\n")?;
        fs::write(folder.join("main.go"), MAIN)?;
        let module = format!("go.etcd.io/etcd/server/v3@{VERSION}");
        for args in [&["get", &module][..], &["build", "-mod=mod", "-o", "etcd", "."]] {
            let status = Command::new("go").args(args).current_dir(&folder).status();
            if !status.is_ok_and(|status| status.success()) {
                return Err("cannot build etcd: install Go, or name a program with --etcd".into());
            }
        }
    }
    Ok(folder.join("etcd"))
}
