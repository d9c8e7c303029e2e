//! Embeds every file of `files/`, so that a new experiment needs no entry in a list.

use std::{env, error::Error, fs, path::Path};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo::rerun-if-changed=files");
    let mut files = Vec::new();
    for entry in fs::read_dir("files")? {
        let entry = entry?;
        if let Some(stem) = entry.file_name().to_string_lossy().strip_suffix(".toml") {
            files.push((stem.to_owned(), fs::read_to_string(entry.path())?));
        }
    }
    files.sort();
    Ok(fs::write(Path::new(&env::var("OUT_DIR")?).join("files.rs"), format!("&{files:?}"))?)
}
