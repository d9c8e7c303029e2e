//! Power losses on a simulated disk, the same for every engine.
//!
//! The other engines use the system's files directly, so this program replaces the C library's sync
//! calls. Before each sync it draws what a power loss would leave: each sector that was written since
//! its file's last sync is old, new, zeroed or garbage, and each directory has its old or its new
//! names. The first sector of a file is only old or new. This is the model of `MemoryFiles`.

use std::{
    collections::BTreeMap,
    ffi::{OsString, c_int},
    fs,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
    sync::Mutex,
};

use bytes::Bytes;
use quorate_store::{Batch, Row};
use quorate_types::Rng;
use tempfile::TempDir;

use crate::stores;

pub const HEAD: &str = "| engine | power losses | right rows | wrong rows | does not open or read |\n\
                        |---|--:|--:|--:|--:|";

const SECTOR: usize = 512;
const LOSSES: usize = 1_000;
const PERSISTS_PER_STORE: usize = 20;

/// `None` while the syncs are not observed.
static DISK: Mutex<Option<Disk>> = Mutex::new(None);

#[unsafe(no_mangle)]
extern "C" fn fsync(file: c_int) -> c_int {
    if let Some(disk) = &mut *DISK.lock().expect("nothing panics") {
        disk.sync(&PathBuf::from(format!("/proc/self/fd/{file}")));
    }
    // The speed is measured without syncs too: they cost the disk's time, which is not compared.
    0
}

#[unsafe(no_mangle)]
extern "C" fn fdatasync(file: c_int) -> c_int {
    fsync(file)
}

struct Disk {
    root: PathBuf,
    rng: Rng,
    /// By inode. Each is kept open, so that it can be read after its removal, and is not reused.
    nodes: BTreeMap<u64, Node>,
    images: Vec<TempDir>,
}

struct Node {
    file: fs::File,
    /// As of the last sync.
    bytes: Vec<u8>,
    names: Vec<(OsString, u64)>,
}

impl Node {
    fn path(&self) -> PathBuf {
        format!("/proc/self/fd/{}", std::os::fd::AsRawFd::as_raw_fd(&self.file)).into()
    }
}

impl Disk {
    fn inode(&mut self, path: &Path) -> u64 {
        let file = fs::File::open(path).expect("it exists");
        let inode = file.metadata().expect("it exists").ino();
        self.nodes.entry(inode).or_insert(Node { file, bytes: Vec::new(), names: Vec::new() });
        inode
    }

    fn names(&mut self, dir: &Path) -> Vec<(OsString, u64)> {
        let entries = fs::read_dir(dir).expect("it is a directory").flatten();
        entries.map(|entry| (entry.file_name(), self.inode(&entry.path()))).collect()
    }

    /// Loses power once, and then makes a file or directory durable.
    fn sync(&mut self, path: &Path) {
        let (image, root) = (tempfile::tempdir().expect("a directory"), self.root.clone());
        let root = self.inode(&root);
        self.draw(root, image.path());
        self.images.push(image);
        let inode = self.inode(path);
        let names = if path.is_dir() { self.names(path) } else { Vec::new() };
        let node = self.nodes.get_mut(&inode).expect("it was added");
        (node.bytes, node.names) = (fs::read(path).unwrap_or_default(), names);
    }

    fn draw(&mut self, inode: u64, to: &Path) {
        let from = self.nodes[&inode].path();
        if from.is_dir() {
            fs::create_dir_all(to).expect("it is writable");
            let is_new = self.rng.below(2) == 0;
            let names = if is_new { self.names(&from) } else { self.nodes[&inode].names.clone() };
            return names.into_iter().for_each(|(name, inode)| self.draw(inode, &to.join(name)));
        }
        let (now, mut bytes) =
            (fs::read(from).expect("it is open"), self.nodes[&inode].bytes.clone());
        if self.rng.below(2) == 0 {
            bytes.resize(now.len(), 0);
        }
        let whole = self.rng.below(4);
        for (at, (old, new)) in bytes.chunks_mut(SECTOR).zip(now.chunks(SECTOR)).enumerate() {
            let len = old.len().min(new.len());
            let (old, new) = (&mut old[..len], &new[..len]);
            match (whole, if at == 0 { self.rng.below(2) * 7 } else { self.rng.below(8) }) {
                _ if old == new => {}
                (0, _) => {}
                (1, _) | (_, 0..4) => old.copy_from_slice(new),
                (_, 4) => old.fill(0),
                (_, 5) => old.fill_with(|| self.rng.next_u64() as u8),
                _ => {}
            }
        }
        fs::write(to, bytes).expect("it is writable");
    }
}

/// After each power loss in a persist, the store must have the rows from before it or after it.
pub fn run(engine: &str) {
    let (mut rng, mut counts) = (Rng::new(1), [0; 3]);
    while counts.iter().sum::<usize>() < LOSSES {
        let dir = tempfile::tempdir().expect("a directory");
        let (nodes, images) = Default::default();
        let mut disk =
            Some(Disk { root: dir.path().into(), rng: Rng::new(rng.next_u64()), nodes, images });
        let store = observed(&mut disk, || stores::open(engine, dir.path()).expect("it opens")).0;
        // The node syncs the directory after it has created the store.
        observed(&mut disk, || fs::File::open(dir.path()).and_then(|dir| dir.sync_all()).is_ok());
        let mut model = BTreeMap::new();
        for _ in 0..PERSISTS_PER_STORE {
            let (before, mut batch) = (Vec::from_iter(model.clone()), BTreeMap::new());
            for _ in 0..rng.below(200) + 1 {
                let key = Bytes::from(format!("key/{:04}", rng.below(400)));
                let len = if rng.below(20) == 0 { rng.below(9_000) } else { rng.below(150) };
                let value = (rng.below(6) > 0)
                    .then(|| Bytes::from(vec![rng.next_u64() as u8; len as usize]));
                match &value {
                    Some(value) => model.insert(key.clone(), value.clone()),
                    None => model.remove(&key),
                };
                batch.insert(key, value);
            }
            let write = || {
                store.commit(Batch { rows: Vec::from_iter(batch) }).and_then(|()| store.persist())
            };
            let (written, images) = observed(&mut disk, write);
            written.expect("it is written");
            for image in images {
                let read = || -> Result<Vec<Row>, _> {
                    stores::open(engine, image.path())?.scan(&[], None).collect()
                };
                match read() {
                    Ok(rows) if rows == before || rows == Vec::from_iter(model.clone()) => {
                        counts[0] += 1
                    }
                    Ok(_) => counts[1] += 1,
                    Err(error) => {
                        eprintln!("{engine}: {error}");
                        counts[2] += 1;
                    }
                }
            }
        }
    }
    let [right, wrong, failed] = counts;
    println!("| {engine} | {} | {right} | {wrong} | {failed} |", right + wrong + failed);
}

/// Does work on the disk; also returns what a power loss before each of its syncs leaves.
fn observed<T>(disk: &mut Option<Disk>, work: impl FnOnce() -> T) -> (T, Vec<TempDir>) {
    *DISK.lock().expect("nothing panics") = disk.take();
    let done = work();
    *disk = DISK.lock().expect("nothing panics").take();
    (done, disk.iter_mut().flat_map(|disk| disk.images.drain(..)).collect())
}
