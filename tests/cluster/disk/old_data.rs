//! Data of development versions from before the first release is refused, and stays as it is.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use crate::PROGRAM;

/// Every file and folder with its contents.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut all = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("it is readable") {
        let path = entry.expect("it is readable").path();
        if path.is_dir() {
            all.extend(contents(&path));
        }
        all.insert(path.clone(), fs::read(&path).unwrap_or_default());
    }
    all
}

#[test]
fn a_data_directory_of_an_earlier_format_is_refused_and_left_untouched() {
    for (format, last_line) in [(1, ""), (2, ""), (3, "raised = true\n"), (4, "")] {
        let dir = tempfile::tempdir().expect("a directory");
        let identity = format!(
            "format = {format}\nnode_id = 1\nincarnation = \"0191d7a4-3c5e-7cc2-b1f0-6b8a5f1d2e3c\"\n\
             log_begun = true\n{last_line}"
        );
        let checksum = crc32c::crc32c(identity.as_bytes());
        let identity = format!("{identity}checksum = \"{checksum:08x}\"\n");
        fs::create_dir(dir.path().join("state")).expect("it is writable");
        for (name, text) in [("identity", &*identity), ("lock", "7\n"), ("state/incoming", "rows")]
        {
            fs::write(dir.path().join(name), text).expect("it is writable");
        }
        let before = contents(dir.path());
        let mut node = Command::new(PROGRAM);
        node.args(["node", "--id=1", "--data-dir"]).arg(dir.path());
        node.args(
            ["--listen", "--peer-listen", "--admin-listen"].map(|it| format!("{it}=127.0.0.1:0")),
        );
        let output = node.output().expect("it runs");
        let error = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{error}");
        assert!(error.contains(&format!("format version {format}, from a development")), "{error}");
        assert_eq!(contents(dir.path()), before);
    }
}
