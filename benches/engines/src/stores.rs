//! The engines behind the state machine's interface, each without a journal of its own.

use std::{
    fmt,
    ops::Bound,
    path::Path,
    sync::{Arc, Mutex},
};

use bytes::Bytes;
use lsm_tree::{
    AbstractTree as _, AnyTree, Cache, Guard as _, SeqNo, SequenceNumberCounter,
    compaction::Leveled,
};
use quorate_store::{Batch, Reader, Row, Rows, Store, StoreError};
use quorate_store::Engine;
use redb::{Durability, ReadOnlyTable, ReadableDatabase as _, TableDefinition};

pub const NAMES: [&str; 3] = ["ours", "lsm-tree", "redb"];

/// The cache of the rivals, in bytes.
const CACHE_BYTES: usize = 16 << 20;

type Result<T> = std::result::Result<T, StoreError>;

fn failed(error: impl fmt::Debug) -> StoreError {
    StoreError::Failed(format!("{error:?}"))
}

pub fn open(name: &str, dir: &Path) -> Result<Arc<dyn Store>> {
    Ok(match name {
        "ours" => Arc::new(Engine::open_path(&dir.join("rows"))?),
        "lsm-tree" => Arc::new(Adapter(Lsm::open(dir)?)),
        _ => Arc::new(Adapter(Redb::open(dir)?)),
    })
}

type Range<'a> = (Bound<&'a [u8]>, Bound<&'a [u8]>);
type BothWays = Box<dyn DoubleEndedIterator<Item = Result<Row>>>;

/// What the comparison needs of an engine.
trait Rival: Send + Sync + 'static {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>>;
    fn range(&self, range: Range<'_>) -> BothWays;
    fn commit(&self, batch: Batch) -> Result<()>;
    fn persist(&self) -> Result<()>;
}

struct Adapter<R>(R);

impl<R> fmt::Debug for Adapter<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(std::any::type_name::<R>())
    }
}

impl<R: Rival> Reader for Adapter<R> {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(key)
    }

    fn scan<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        self.0.range((Bound::Included(start), end.map_or(Bound::Unbounded, Bound::Excluded)))
    }

    fn scan_back<'a>(&'a self, start: &[u8], end: Option<&[u8]>) -> Rows<'a> {
        let end = end.map_or(Bound::Unbounded, Bound::Excluded);
        Box::new(self.0.range((Bound::Included(start), end)).rev())
    }
}

impl<R: Rival> Store for Adapter<R> {
    fn commit(&self, batch: Batch) -> Result<()> {
        self.0.commit(batch)
    }

    fn snapshot(&self) -> Arc<dyn Reader> {
        unreachable!("applying entries takes no snapshot")
    }

    fn persist(&self) -> Result<()> {
        self.0.persist()
    }
}

struct Lsm(AnyTree, SequenceNumberCounter);

impl Lsm {
    fn open(dir: &Path) -> Result<Self> {
        let numbers = SequenceNumberCounter::default();
        let config = lsm_tree::Config::new(dir, numbers.clone(), SequenceNumberCounter::default());
        let cache = Cache::with_capacity_bytes(CACHE_BYTES as u64).into();
        let tree = config.use_cache(cache).open().map_err(failed)?;
        numbers.set(tree.get_highest_seqno().map_or(0, |number| number + 1));
        Ok(Self(tree, numbers))
    }
}

impl Rival for Lsm {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        Ok(self.0.get(key, SeqNo::MAX).map_err(failed)?.map(Bytes::from))
    }

    fn range(&self, range: Range<'_>) -> BothWays {
        let rows = self.0.range::<&[u8], _>(range, SeqNo::MAX, None);
        Box::new(
            rows.map(|row| row.into_inner().map(|(k, v)| (k.into(), v.into())).map_err(failed)),
        )
    }

    fn commit(&self, batch: Batch) -> Result<()> {
        let number = self.1.next();
        for (key, value) in batch.rows {
            match value {
                Some(value) => self.0.insert(key, value, number),
                None => self.0.remove(key, number),
            };
        }
        Ok(())
    }

    fn persist(&self) -> Result<()> {
        self.0.flush_active_memtable(self.1.get()).map_err(failed)?;
        self.0.compact(Arc::new(Leveled::default()), self.1.get()).map_err(failed)
    }
}

const ROWS: TableDefinition<'_, &[u8], &[u8]> = TableDefinition::new("rows");
type Table = ReadOnlyTable<&'static [u8], &'static [u8]>;

struct Redb(redb::Database, Mutex<Option<Table>>);

impl Redb {
    fn open(dir: &Path) -> Result<Self> {
        let database = redb::Builder::new().set_cache_size(CACHE_BYTES).create(dir.join("rows"));
        let this = Self(database.map_err(failed)?, Mutex::default());
        this.persist()?;
        Ok(this)
    }

    fn write(&self, batch: Batch, durability: Durability) -> std::result::Result<(), redb::Error> {
        let mut table = self.1.lock().expect("nothing panics");
        *table = None;
        let mut write = self.0.begin_write()?;
        write.set_durability(durability)?;
        write.set_two_phase_commit(true);
        let mut rows = write.open_table(ROWS)?;
        for (key, value) in batch.rows {
            match value {
                Some(value) => rows.insert(&*key, &*value)?,
                None => rows.remove(&*key)?,
            };
        }
        drop(rows);
        write.commit()?;
        *table = Some(self.0.begin_read()?.open_table(ROWS)?);
        Ok(())
    }

    fn read<T>(&self, read: impl FnOnce(&Table) -> T) -> T {
        read(self.1.lock().expect("nothing panics").as_ref().expect("a write has opened it"))
    }
}

impl Rival for Redb {
    fn get(&self, key: &[u8]) -> Result<Option<Bytes>> {
        let value = self.read(|rows| rows.get(key)).map_err(failed)?;
        Ok(value.map(|value| Bytes::copy_from_slice(value.value())))
    }

    fn range(&self, range: Range<'_>) -> BothWays {
        let copy = |bytes: redb::AccessGuard<'_, &[u8]>| Bytes::copy_from_slice(bytes.value());
        match self.read(|rows| rows.range::<&[u8]>(range)) {
            Ok(rows) => {
                Box::new(rows.map(move |row| row.map(|(k, v)| (copy(k), copy(v))).map_err(failed)))
            }
            Err(error) => Box::new([Err(failed(error))].into_iter()),
        }
    }

    fn commit(&self, batch: Batch) -> Result<()> {
        self.write(batch, Durability::None).map_err(failed)
    }

    fn persist(&self) -> Result<()> {
        self.write(Batch::default(), Durability::Immediate).map_err(failed)
    }
}
