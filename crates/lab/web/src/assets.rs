//! The files of the page, which `build.rs` embeds. No request reaches the file system.
//!
//! `runbook.txt` is a symbolic link to the runbook; `cargo package` stores its content.

/// The path and the content of each file.
static FILES: &[(&str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/assets.rs"));

/// The media type and the content of the file at a path of a URL.
pub(crate) fn find(path: &str) -> Option<(&'static str, &'static [u8])> {
    let path = match path {
        "/" => "/index.html",
        "/favicon.ico" => "/icon.svg",
        other => other,
    };
    let (_, content) = FILES.iter().find(|(name, _)| *name == path)?;
    let media_type = match path.rsplit('.').next()? {
        "html" => "text/html; charset=utf-8",
        "js" => "text/javascript; charset=utf-8",
        "css" => "text/css; charset=utf-8",
        "txt" => "text/plain; charset=utf-8",
        "json" => "application/json",
        "svg" => "image/svg+xml",
        "png" => "image/png",
        _ => "application/octet-stream",
    };
    Some((media_type, content))
}
