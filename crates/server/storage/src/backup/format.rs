//! The bytes of a backup.
//!
//! ```text
//! magic   8 bytes "QRBACKUP", then the format's version, 4 bytes
//! element tag, 1 byte; length of the body, 4 bytes; body; CRC32C of tag, length and body, 4 bytes
//! ```
//!
//! Elements are one header (an encoded `SnapshotHeader`), chunks (the compressed snapshot as divided by
//! `SnapshotWriter`) and one trailer: the number of chunks, the number of bytes in them,
//! and the XXH3-128 of everything before the trailer, which is the file's digest. Numbers are big
//! endian. A chunk may be empty. Nothing may follow the trailer.
//! This file knows no paths and no stores.

use std::{
    fmt,
    io::{self, Read, Write},
};

use prost::Message as _;
use xxhash_rust::xxh3::Xxh3;

use quorate_proto::cluster::v1::{SnapshotHeader, save_snapshot_response::Part};

const MAGIC: &[u8; 8] = b"QRBACKUP";

/// The format's version. Version 1 is from before the first release.
pub(super) const VERSION: u32 = 2;

const HEADER: u8 = b'H';
const CHUNK: u8 = b'C';
const TRAILER: u8 = b'T';

/// The largest bodies, in bytes: above what is written, far below what a corrupt length may
/// request.
const HEADER_BYTES_MAX: u32 = 64 << 10;
const CHUNK_BYTES_MAX: u32 = 16 << 20;

/// How many bytes of a body are read at once.
const PIECE_BYTES: usize = 64 << 10;

const TRAILER_BODY_BYTES: u32 = 8 + 8 + 16;

/// The size of an element's tag, length and checksum.
const FRAME_BYTES: usize = 1 + 4 + 4;

/// The size of the trailer with its tag, length and checksum.
pub(super) const TRAILER_BYTES: usize = FRAME_BYTES + TRAILER_BODY_BYTES as usize;

/// Identifies a backup: the XXH3-128 of everything before its trailer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Digest(u128);

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Why bytes are not a valid backup.
#[derive(Debug)]
pub(super) enum FormatError {
    Io(io::Error),
    Damaged { offset: u64, what: String },
    Version(u32),
}

/// Writes a backup from start to end.
pub(super) struct BackupWriter<W> {
    out: W,
    hash: Xxh3,
    chunks: u64,
    bytes: u64,
}

impl<W: Write> BackupWriter<W> {
    pub(super) fn begin(out: W, header: &SnapshotHeader) -> io::Result<Self> {
        let mut writer = Self { out, hash: Xxh3::new(), chunks: 0, bytes: 0 };
        writer.write(MAGIC)?;
        writer.write(&VERSION.to_be_bytes())?;
        writer.element(HEADER, &header.encode_to_vec())?;
        Ok(writer)
    }

    pub(super) fn chunk(&mut self, data: &[u8]) -> io::Result<()> {
        self.chunks += 1;
        self.bytes += data.len() as u64;
        self.element(CHUNK, data)
    }

    /// Completes the backup and returns the output, flushed.
    pub(super) fn finish(mut self) -> io::Result<W> {
        let digest = self.hash.digest128();
        let mut body = Vec::with_capacity(TRAILER_BODY_BYTES as usize);
        body.extend_from_slice(&self.chunks.to_be_bytes());
        body.extend_from_slice(&self.bytes.to_be_bytes());
        body.extend_from_slice(&digest.to_be_bytes());
        self.element(TRAILER, &body)?;
        self.out.flush()?;
        Ok(self.out)
    }

    fn element(&mut self, tag: u8, body: &[u8]) -> io::Result<()> {
        let length = u32::try_from(body.len()).map_err(io::Error::other)?;
        let start = start_of(tag, length);
        self.write(&start)?;
        self.write(body)?;
        self.write(&checksum(&start, body).to_be_bytes())
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.hash.update(bytes);
        self.out.write_all(bytes)
    }
}

/// Turns the parts of a snapshot into the bytes of a backup, for a client that only stores them.
///
/// `etcdctl` accepts a file only if its size is 32 above a multiple of 512, which it takes for the
/// sign of a checksum. Empty chunks pad the backup to such a size, so every release can read it.
#[derive(Default)]
pub struct BackupEncoder {
    /// `None` before the header and after the end.
    writer: Option<BackupWriter<Vec<u8>>>,
    encoded_bytes: usize,
}

impl BackupEncoder {
    /// The next bytes of the file.
    ///
    /// # Errors
    /// If the parts are not a header, chunks and an end, in this order.
    pub fn encode(&mut self, part: &Part) -> io::Result<Vec<u8>> {
        let mut writer = match (part, self.writer.take()) {
            (Part::Header(header), None) => BackupWriter::begin(Vec::new(), header)?,
            (Part::Chunk(chunk), Some(mut writer)) => {
                writer.chunk(&chunk.data)?;
                writer
            }
            (Part::End(_), Some(mut writer)) => {
                // `FRAME_BYTES` is odd, so fewer than 512 chunks reach each remainder.
                while (self.encoded_bytes + writer.out.len() + TRAILER_BYTES) % 512 != 32 {
                    writer.chunk(&[])?;
                }
                return writer.finish();
            }
            _ => return Err(io::Error::other("the parts of the snapshot are out of order")),
        };
        let bytes = std::mem::take(&mut writer.out);
        self.encoded_bytes += bytes.len();
        self.writer = Some(writer);
        Ok(bytes)
    }
}

impl fmt::Debug for BackupEncoder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BackupEncoder").finish_non_exhaustive()
    }
}

/// Reads a backup from start to end. Returns nothing before its checksum is verified.
pub(super) struct BackupReader<R> {
    input: R,
    hash: Xxh3,
    offset: u64,
    chunks: u64,
    bytes: u64,
    digest: Option<Digest>,
}

impl<R: Read> BackupReader<R> {
    /// Reads the header.
    pub(super) fn open(input: R) -> Result<(Self, SnapshotHeader), FormatError> {
        let hash = Xxh3::new();
        let digest = None;
        let mut reader = Self { input, hash, offset: 0, chunks: 0, bytes: 0, digest };
        let mut magic = [0; 8];
        reader.read(&mut magic)?;
        if magic != *MAGIC {
            return Err(FormatError::Damaged {
                offset: 0,
                what: "it does not start like a backup of quorate".to_owned(),
            });
        }
        reader.hash.update(&magic);
        let mut version = [0; 4];
        reader.read(&mut version)?;
        let known = u32::from_be_bytes(version);
        if known != VERSION {
            return Err(FormatError::Version(known));
        }
        reader.hash.update(&version);
        let start = reader.offset;
        let (tag, body) = reader.element()?;
        if tag != HEADER {
            return Err(damaged(start, "the header is missing"));
        }
        let header = SnapshotHeader::decode(body.as_slice());
        Ok((reader, header.map_err(|error| damaged(start, format!("the header: {error}")))?))
    }

    /// The next chunk; `None` after a valid trailer that nothing follows.
    pub(super) fn chunk(&mut self) -> Result<Option<Vec<u8>>, FormatError> {
        let start = self.offset;
        let before = self.hash.digest128();
        let (tag, body) = self.element()?;
        match tag {
            CHUNK => {
                self.chunks += 1;
                self.bytes += body.len() as u64;
                Ok(Some(body))
            }
            TRAILER => self.end(start, before, &body).map(|()| None),
            _ => Err(damaged(start, "a second header")),
        }
    }

    /// The digest; `None` before the end.
    pub(super) const fn digest(&self) -> Option<Digest> {
        self.digest
    }

    /// The number of bytes read.
    pub(super) const fn offset(&self) -> u64 {
        self.offset
    }

    fn end(&mut self, start: u64, digest: u128, body: &[u8]) -> Result<(), FormatError> {
        let counted = [self.chunks.to_be_bytes(), self.bytes.to_be_bytes()].concat();
        if body[..16] != counted {
            return Err(damaged(start, "the number of chunks or bytes does not match"));
        }
        if body[16..] != digest.to_be_bytes() {
            return Err(damaged(start, "the digest does not match"));
        }
        let mut more = [0];
        match self.input.read(&mut more) {
            Ok(0) => {}
            Ok(_) => return Err(damaged(self.offset, "bytes follow the end")),
            Err(error) => return Err(FormatError::Io(error)),
        }
        self.digest = Some(Digest(digest));
        Ok(())
    }

    fn element(&mut self) -> Result<(u8, Vec<u8>), FormatError> {
        let at = self.offset;
        let mut start = [0; 5];
        self.read(&mut start)?;
        let tag = start[0];
        let length = number(&start[1..]);
        let fits = match tag {
            HEADER => length <= HEADER_BYTES_MAX,
            CHUNK => length <= CHUNK_BYTES_MAX,
            TRAILER => length == TRAILER_BODY_BYTES,
            _ => return Err(damaged(at, format!("an unknown element {tag:#04x}"))),
        };
        if !fits {
            return Err(damaged(at, format!("an element claims {length} bytes")));
        }
        let body = self.body(length as usize)?;
        let mut stored = [0; 4];
        self.read(&mut stored)?;
        if stored != checksum(&start, &body).to_be_bytes() {
            return Err(damaged(at, "the checksum does not match"));
        }
        for part in [&start[..], &body, &stored] {
            self.hash.update(part);
        }
        Ok((tag, body))
    }

    /// Reads this many bytes, and allocates no more memory than arrives.
    fn body(&mut self, length: usize) -> Result<Vec<u8>, FormatError> {
        let mut body = Vec::new();
        while body.len() < length {
            let filled = body.len();
            body.resize(length.min(filled + PIECE_BYTES), 0);
            self.read(&mut body[filled..])?;
        }
        Ok(body)
    }

    fn read(&mut self, bytes: &mut [u8]) -> Result<(), FormatError> {
        let mut filled = 0;
        while filled < bytes.len() {
            match self.input.read(&mut bytes[filled..]) {
                Ok(0) => return Err(damaged(self.offset + filled as u64, "it ends early")),
                Ok(count) => filled += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(FormatError::Io(error)),
            }
        }
        self.offset += filled as u64;
        Ok(())
    }
}

/// The digest in the last bytes of a backup; `None` if they are not a trailer.
pub(super) fn read_trailer(bytes: &[u8; TRAILER_BYTES]) -> Option<Digest> {
    let (start, rest) = bytes.split_at(5);
    let (body, stored) = rest.split_at(TRAILER_BODY_BYTES as usize);
    let whole = start == start_of(TRAILER, TRAILER_BODY_BYTES)
        && stored == checksum(start, body).to_be_bytes();
    let digest: [u8; 16] = body[16..].try_into().expect("a body has 32 bytes");
    whole.then(|| Digest(u128::from_be_bytes(digest)))
}

fn start_of(tag: u8, length: u32) -> [u8; 5] {
    let [a, b, c, d] = length.to_be_bytes();
    [tag, a, b, c, d]
}

fn checksum(start: &[u8], body: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(start), body)
}

fn number(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(bytes.try_into().expect("four bytes were taken"))
}

fn damaged(offset: u64, what: impl Into<String>) -> FormatError {
    FormatError::Damaged { offset, what: what.into() }
}
