//! Lists the files of `assets/`, so that all of them are embedded in the program.

use std::{env, error::Error, fs, path::Path};

fn main() -> Result<(), Box<dyn Error>> {
    println!("cargo:rerun-if-changed=assets");
    let mut rows = Vec::new();
    list("", &mut rows)?;
    rows.sort();
    let file = Path::new(&env::var("OUT_DIR")?).join("assets.rs");
    Ok(fs::write(file, format!("&[{}]", rows.concat()))?)
}

fn list(folder: &str, rows: &mut Vec<String>) -> Result<(), Box<dyn Error>> {
    for entry in fs::read_dir(format!("assets{folder}"))? {
        let entry = entry?;
        let path = format!("{folder}/{}", entry.file_name().display());
        if path.contains("/.") || path.ends_with('~') {
            continue; // An editor's file.
        }
        if entry.file_type()?.is_dir() {
            list(&path, rows)?;
        } else {
            let file = format!(r#"concat!(env!("CARGO_MANIFEST_DIR"), "/assets", {path:?})"#);
            rows.push(format!("({path:?}, include_bytes!({file})),\n"));
        }
    }
    Ok(())
}
