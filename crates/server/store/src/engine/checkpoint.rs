//! Checkpoints as readers: those that an engine can retain, and the last one of a file that is only read.

use std::sync::Arc;

use bytes::Bytes;

use super::{
    manifest::Manifest,
    options::EngineOptions,
    repair,
    run::all_segments,
    segment::Context,
    space::{PAGE, Result, Space},
    view::View,
};
use crate::{Checkpoint, Reader, Rows, files::Files};

/// A checkpoint of an engine.
#[derive(Clone)]
pub(super) struct Saved {
    pub(super) view: Arc<View>,
    pub(super) context: Arc<Context>,
    /// How many purges had ended their merges when it was taken.
    pub(super) purges: u64,
}

impl Checkpoint for Saved {}

impl Reader for Saved {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.view.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.view.scan(start, end)
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.view.scan_back(start, end)
    }
}

/// The rows of an engine's file, which is never written. It reads all of the file first, and corrects in
/// memory what [`Store::correct`](crate::Store::correct) would. The caller keeps writers away.
///
/// # Errors
/// If the file cannot be opened, has an unknown format, or if its list of segments is damaged.
pub fn read_only(files: &dyn Files, name: &str) -> Result<Arc<dyn Reader>> {
    let path = files.path_of(name);
    let options = EngineOptions::default();
    let failed = |error| crate::StoreError::Failed(format!("{path}: {error}"));
    let handles = [files.open(name).map_err(failed)?, files.open(name).map_err(failed)?];
    let context = Context::new(Space::new(path, handles, options.small() as u64), options);
    let pages = [context.space.read_page(0)?, context.space.read_page(PAGE)?];
    let tables = Manifest::read(&context, &pages)?.unwrap_or_default().tables;
    repair::correct(all_segments(&tables), &repair::ALL)?;
    Ok(Arc::new(View { tables, ..View::default() }))
}
