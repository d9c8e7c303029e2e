//! The names of objects. Numbers have 20 digits, so that names sort like them.

pub(super) const IDENTITY: &str = "archive";
pub(super) const STARTS: &str = "start";
pub(super) const LOG: &str = "log";
pub(super) const BASES: &str = "bases";
pub(super) const PARTS: &str = "parts";
pub(super) const HASHES: &str = "hashes";

/// The name of the log object that begins at this index. Its folders are the first 11, the next 3
/// and the next 3 digits, so an inner folder has at most 1,000 children: one page of a listing.
pub(super) fn log(first: u64) -> String {
    let digits = format!("{first:020}");
    format!("{LOG}/{}/{}/{}/{digits}", &digits[..11], &digits[11..14], &digits[14..17])
}

/// The inverse of [`log`].
pub(super) fn log_index(name: &str) -> Option<u64> {
    let first = name.rsplit('/').next()?.parse().ok()?;
    (log(first) == name).then_some(first)
}

pub(super) fn is_log_folder(name: &str) -> bool {
    let digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit()).then_some(part.len());
    let lengths = Option::<Vec<usize>>::from_iter(name.split('/').skip(1).map(digits));
    lengths.is_some_and(|lengths| [11, 3, 3].starts_with(&lengths))
}

/// The number with which a name begins inside its top folder.
pub(super) fn index(name: &str) -> Option<u64> {
    name.split_once('/')?.1.get(..20)?.parse().ok()
}

/// `base` is the name of the base's description.
pub(super) fn parts(base: &str) -> String {
    format!("{PARTS}{}", base.trim_start_matches(BASES))
}

pub(super) fn part(base: &str, number: u64) -> String {
    format!("{}/{number:08}", parts(base))
}

/// Where an archive begins. Whatever is older counts as deleted, even while it exists.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Start {
    /// The index of the oldest base; 0 until the first cut.
    pub(super) base: u64,
    /// The first index of the oldest log object.
    pub(super) log: u64,
}

impl Start {
    pub(super) const FIRST: Self = Self { base: 0, log: 1 };

    pub(super) fn name(self) -> String {
        format!("{STARTS}/{:020}-{:020}", self.base, self.log)
    }

    pub(super) fn parse(name: &str) -> Option<Self> {
        let start = Self { base: index(name)?, log: name.rsplit('-').next()?.parse().ok()? };
        (start.name() == name).then_some(start)
    }
}
