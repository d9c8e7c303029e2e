//! The format's guarantees, with a directory and planned faults.

use std::{fs, path::PathBuf, sync::Arc};

use age::x25519;
use bytes::Bytes;
use quorate_proto::cluster::v1::{LogEntry, SnapshotHeader, log_entry::Payload};
use tempfile::TempDir;

use super::{Archive, Base, BaseWriter, Error, Moment, Tip, names};
use crate::{
    keys::{Identities, Recipients},
    record,
    store::{Fault, PAGE_NAMES, Store},
    units::to_timestamp,
};

const CLUSTER: &str = "7eabce6e";
const SECRET: &[u8] = b"0d3f-the-secret-value";

struct Rig {
    dir: TempDir,
    archive: Archive,
    tip: Tip,
}

fn store(dir: &TempDir) -> Store {
    Store::at(&dir.path().to_string_lossy(), None).expect("it is a path")
}

fn recipients(key: &x25519::Identity) -> Recipients {
    Recipients::new([(key.to_public().to_string(), Arc::new(key.to_public()) as _)].into())
}

fn missing(first: u64) -> Error {
    Error::Missing { name: names::log(first) }
}

const fn moment(index: u64) -> Moment {
    Moment { index, time_ms: index * 1_000 }
}

fn entries(after: &Tip, last: u64) -> Vec<LogEntry> {
    let payload = Some(Payload::Command(SECRET.to_vec().into()));
    let entry =
        |index| LogEntry { index, term: 1, time_ms: index * 1_000, payload: payload.clone() };
    (after.last.index + 1..=last).map(entry).collect()
}

impl Rig {
    /// An archive with a base at index 10.
    async fn new(recipients: Recipients) -> Self {
        let dir = TempDir::new().expect("a directory");
        let archive = Archive::create(store(&dir), CLUSTER, recipients).await.expect("created");
        let mut rig = Self { dir, archive, tip: Tip::default() };
        rig.gap(10).await;
        rig.base(10).await;
        rig
    }

    /// With log objects that end at these indexes.
    async fn with(ends: &[u64]) -> Self {
        let mut rig = Self::new(Recipients::default()).await;
        for end in ends {
            rig.append(*end).await;
        }
        rig
    }

    async fn append(&mut self, last: u64) {
        let appended = self.archive.append(&self.tip, &entries(&self.tip, last), 0).await;
        self.tip = appended.expect("appended").tip;
    }

    async fn gap(&mut self, until: u64) {
        self.tip = self.archive.append_gap(&self.tip, moment(until)).await.expect("appended").tip;
    }

    async fn base(&self, index: u64) -> Base {
        let time = Some(to_timestamp(moment(index).time_ms));
        let header = SnapshotHeader { applied_index: index, time, ..SnapshotHeader::default() };
        let mut writer = BaseWriter::new(&self.archive, header, &self.tip);
        writer.write(Bytes::from_static(SECRET)).await.expect("written");
        writer.finish().await.expect("finished")
    }

    async fn try_cut(&self, base: &Base) -> Result<(), Error> {
        let cut = self.archive.plan_cut(base).await?.expect("the chain has reached it");
        let marked = self.archive.cut(&cut, false).await;
        self.archive.sweep().await.expect("swept");
        marked
    }

    async fn cut(&self, base: &Base) {
        self.try_cut(base).await.expect("marked");
    }

    /// The ranges and the faults, after a survey.
    async fn surveyed(&self) -> (Vec<(u64, u64)>, Vec<Error>) {
        let contents = self.archive.surveyed_contents().await.expect("read");
        let ranges = contents.ranges.iter().map(|range| (range.from.index, range.until.index));
        (ranges.collect(), contents.faults)
    }

    fn path(&self, first: u64) -> PathBuf {
        self.dir.path().join(names::log(first))
    }

    async fn objects(&self, folder: &str) -> Vec<String> {
        let listed = self.archive.store.list(folder, "").await.expect("listed");
        listed.into_iter().map(|object| object.name).collect()
    }

    async fn ranges(&self) -> Vec<(u64, u64)> {
        let contents = self.archive.contents().await.expect("read");
        assert!(contents.faults.is_empty(), "{:?}", contents.faults);
        contents.ranges.iter().map(|range| (range.from.index, range.until.index)).collect()
    }
}

/// What a reader meets from this index on: ranges of entries, and errors.
async fn read(archive: &Archive, from: u64) -> Vec<String> {
    let (mut reader, mut met) = (archive.log(from), Vec::new());
    while let Some(next) = reader.next().await.transpose() {
        met.push(match next {
            Ok(batch) => format!("{}+{}", batch.first, batch.entries.len()),
            Err(error) => error.to_string(),
        });
    }
    met
}

#[tokio::test]
async fn writers_that_race_or_lose_responses_make_one_chain() {
    let mut rig = Rig::with(&[20]).await;
    let behind = rig.tip.clone();
    *rig.archive.store.faults.lock().expect("free") = vec![Fault::LoseResponse, Fault::Refuse];
    rig.append(30).await;
    assert_eq!(rig.tip.last.index, 30);
    // Neither more entries nor a gap replace what the first writer has.
    let more = rig.archive.append(&behind, &entries(&behind, 35), 0).await.expect("read back");
    let gap = rig.archive.append_gap(&behind, moment(90)).await.expect("read back");
    assert_eq!((more.tip.last.index, gap.tip.last.index), (30, 30));
    rig.tip = more.tip;
    rig.append(35).await;
    assert_eq!(read(&rig.archive, 15).await, ["15+6", "21+10", "31+5"]);
}

#[tokio::test]
async fn a_writer_that_slept_through_a_cut_does_not_revive_the_deleted_chain() {
    let mut rig = Rig::with(&[20]).await;
    let asleep = rig.tip.clone();
    rig.append(30).await;
    let base = rig.base(30).await;
    rig.cut(&base).await;
    assert_eq!(rig.objects("log").await, [""; 0]);
    rig.tip = rig.archive.append_gap(&asleep, moment(50)).await.expect("noticed").tip;
    assert_eq!((rig.tip.last.index, rig.objects("log").await.len()), (30, 0));
    rig.append(40).await;
    assert_eq!(rig.ranges().await, [(30, 40)]);
    assert_eq!(
        read(&rig.archive, 21).await,
        ["the retention or a purge has deleted entry 21", "31+10"]
    );
}

#[tokio::test]
async fn a_cut_leaves_what_its_base_needs_and_reports_what_is_left_from_before() {
    let mut rig = Rig::with(&[20, 30]).await;
    let base = rig.base(25).await;
    rig.append(40).await;
    rig.cut(&base).await;
    assert_eq!(rig.ranges().await, [(25, 40)]);
    assert_eq!(read(&rig.archive, 26).await, ["26+5", "31+10"]);
    for folder in ["bases", "parts", "start"] {
        assert_eq!(rig.objects(folder).await.len(), 1, "{folder}");
    }
    let contents = rig.archive.contents().await.expect("read");
    let first =
        |swept| record::describe(&Default::default(), &contents, &rig.tip, swept).first_index;
    assert_eq!((first(25), first(0)), (20, 1));
}

#[tokio::test]
async fn the_moments_from_a_gap_to_the_next_base_are_missing() {
    let mut rig = Rig::with(&[20]).await;
    rig.gap(2_000).await;
    rig.append(2_010).await;
    assert_eq!(rig.ranges().await, [(10, 20)]);
    rig.base(2_005).await;
    rig.gap(3_000_000_000).await;
    rig.base(3_000_000_000).await;
    rig.append(3_000_000_005).await;
    assert_eq!(rig.ranges().await, [(10, 20), (2_005, 2_010), (3_000_000_000, 3_000_000_005)]);
    let met = read(&rig.archive, 2_006).await;
    assert!(met[1].contains("(index 2010) up to"), "{met:?}");
    assert_eq!([&met[0], &met[2]], ["2006+5", "3000000001+5"]);
}

#[tokio::test]
async fn a_reader_names_each_missing_damaged_reordered_or_foreign_object() {
    let other = Rig::with(&[20, 30]).await;
    for fault in ["missing", "damaged", "out of order", "foreign"] {
        let rig = Rig::with(&[20, 30, 40]).await;
        let mut bytes = fs::read(rig.path(21)).expect("it exists");
        bytes[100] ^= 1;
        match fault {
            "missing" => fs::remove_file(rig.path(21)),
            "damaged" => fs::write(rig.path(21), bytes),
            "foreign" => fs::copy(other.path(21), rig.path(21)).map(drop),
            _ => fs::copy(rig.path(31), rig.path(21)).map(drop),
        }
        .expect("changed");
        let met = read(&rig.archive, 11).await;
        assert!(
            met[1].starts_with(&format!("the object {} is {fault}", names::log(21))),
            "{met:?}"
        );
        assert_eq!([&met[0], &met[2]], ["11+10", "31+10"]);
    }
}

#[tokio::test]
async fn a_reader_notices_an_object_that_continues_another_chain() {
    let mut rig = Rig::with(&[20]).await;
    rig.tip.hash = "another".to_owned();
    rig.append(30).await;
    assert!(read(&rig.archive, 11).await[1].contains("continues another object"));
}

#[tokio::test]
#[expect(deprecated, reason = "`keygen` makes such keys")]
async fn only_the_right_key_reads_an_encrypted_archive_and_none_is_needed_for_its_ranges() {
    let key = x25519::Identity::generate();
    let mut rig = Rig::new(recipients(&key)).await;
    rig.append(20).await;
    assert_eq!(rig.ranges().await, [(10, 20)]);
    for name in [rig.objects("log").await, rig.objects("parts").await].concat() {
        let bytes = fs::read(rig.dir.path().join(&name)).expect("it exists");
        assert!(!bytes.windows(SECRET.len()).any(|window| window == SECRET), "{name}");
    }
    let base = rig.archive.contents().await.expect("read").bases.remove(0);
    let open = |key| Archive::open(store(&rig.dir), Identities(vec![Box::new(key)]));
    let wrong = open(x25519::Identity::generate()).await.expect("opened");
    assert!(matches!(wrong.base(&base).next().await, Err(Error::Key(_))));
    assert!(matches!(wrong.log(11).next().await, Err(Error::Key(_))));
    let right = open(key).await.expect("opened");
    assert_eq!(right.base(&base).next().await.expect("read").as_deref(), Some(SECRET));
    assert_eq!(read(&right, 11).await, ["11+10"]);
    let plain = Archive::create(store(&rig.dir), CLUSTER, Recipients::default()).await;
    assert!(plain.is_err_and(|error| error.to_string().contains("--encrypt-to")));
}

#[tokio::test]
async fn a_store_that_replaces_objects_and_another_cluster_are_refused() {
    let rig = Rig::with(&[]).await;
    let careless = store(&rig.dir);
    *careless.faults.lock().expect("free") = vec![Fault::Overwrite; 9];
    for (store, cluster, why) in
        [(careless, CLUSTER, "conditional writes"), (store(&rig.dir), "other", "a new URL")]
    {
        let created = Archive::create(store, cluster, Recipients::default()).await;
        assert!(created.is_err_and(|error| error.to_string().contains(why)), "{why}");
    }
}

#[tokio::test]
async fn a_cut_deletes_nothing_unless_its_base_and_the_log_after_it_are_sound() {
    let mut rig = Rig::with(&[20]).await;
    let base = rig.base(20).await;
    rig.append(30).await;
    rig.append(40).await;
    for name in [names::part(&base.name, 0), names::log(21)] {
        let path = rig.dir.path().join(&name);
        let good = fs::read(&path).expect("it exists");
        let mut flipped = good.clone();
        flipped[good.len() - 40] ^= 1;
        for bad in [Some(flipped), None] {
            bad.map_or_else(|| fs::remove_file(&path), |bad| fs::write(&path, bad))
                .expect("changed");
            assert!(rig.try_cut(&base).await.is_err_and(|error| error.to_string().contains(&name)));
        }
        fs::write(path, good).expect("repaired");
    }
    assert_eq!(rig.ranges().await, [(10, 40)]);
    // Nor does a mark that no cut of this archive has written delete anything.
    let mark = names::Start { base: 99, log: 100 }.name();
    fs::write(rig.dir.path().join(mark), "foreign").expect("written");
    assert_eq!(rig.archive.sweep().await, Ok((0, 0)));
}

#[tokio::test]
#[expect(deprecated, reason = "`keygen` makes such keys")]
async fn other_public_keys_write_and_replace_nothing_unless_the_change_is_confirmed() {
    let [old, new] = [(); 2].map(|()| recipients(&x25519::Identity::generate()));
    let mut rig = Rig::new(old).await;
    rig.append(20).await;
    let with_old_keys = rig.base(20).await;
    let refused = Archive::create(store(&rig.dir), CLUSTER, new.clone()).await;
    assert!(refused.is_err_and(|error| error.to_string().contains("--change-keys")));
    // A writer that started before the first base was not refused.
    rig.archive.recipients = Arc::new(new.clone());
    rig.append(30).await;
    for base in [with_old_keys, rig.base(30).await] {
        assert!(matches!(rig.try_cut(&base).await, Err(Error::Key(_))));
    }
    assert_eq!(rig.ranges().await, [(10, 30)]);
    let mut confirmed = new.clone();
    confirmed.may_differ = true;
    rig.archive = Archive::create(store(&rig.dir), CLUSTER, confirmed).await.expect("confirmed");
    rig.append(40).await;
    let base = rig.base(40).await;
    rig.archive = Archive::create(store(&rig.dir), CLUSTER, new).await.expect("its keys now");
    rig.cut(&base).await;
}

#[tokio::test]
async fn a_later_hash_or_base_shows_that_the_newest_log_objects_are_missing() {
    for has_hash in [true, false] {
        let rig = Rig::with(&[20, 30]).await;
        // A base may be ahead of the chain.
        if has_hash {
            rig.archive.record_hash(25, String::new()).await.expect("written");
        } else {
            rig.base(35).await;
        }
        let contents = rig.archive.contents().await.expect("read");
        let record = record::describe(&Default::default(), &contents, &rig.tip, 0);
        assert!(contents.faults.is_empty() && record.gaps.is_empty());
        fs::remove_file(rig.path(21)).expect("removed");
        let contents = rig.archive.contents().await.expect("read");
        assert_eq!((contents.restores_tip(), contents.faults), (!has_hash, vec![missing(21)]));
    }
}

#[tokio::test]
async fn a_survey_finds_each_missing_log_object_and_a_later_base_ends_the_loss() {
    let rig = Rig::with(&Vec::from_iter(11..=30)).await;
    assert_eq!(rig.surveyed().await, (vec![(10, 30)], Vec::new()));
    for first in 11..30 {
        let good = fs::read(rig.path(first)).expect("it exists");
        fs::remove_file(rig.path(first)).expect("removed");
        assert_eq!(rig.surveyed().await, (vec![(10, first - 1)], vec![missing(first)]));
        fs::write(rig.path(first), good).expect("repaired");
    }
    for first in [14, 15, 22] {
        fs::remove_file(rig.path(first)).expect("removed");
    }
    let base = rig.base(25).await;
    assert_eq!(rig.surveyed().await, (vec![(10, 13), (25, 30)], vec![missing(14), missing(22)]));
    rig.cut(&base).await;
    assert_eq!(rig.surveyed().await, (vec![(25, 30)], Vec::new()));
}

#[tokio::test]
async fn a_survey_finds_the_object_that_is_missing_between_two_pages() {
    let last = 20 + PAGE_NAMES as u64;
    let rig = Rig::with(&Vec::from_iter(11..=last)).await;
    assert_eq!(rig.surveyed().await, (vec![(10, last)], Vec::new()));
    // The first page also has the gap before the base.
    fs::remove_file(rig.path(last - 10)).expect("removed");
    assert_eq!(rig.surveyed().await, (vec![(10, last - 11)], vec![missing(last - 10)]));
}
