//! Copies a snapshot from a node into a base, and asks for the hash that proves it.

use std::time::Duration;

use quorate_client::{Client, SnapshotParts};
use quorate_proto::cluster::v1::{
    StateHashRequest, StateHashResponse, StatusRequest, save_snapshot_response::Part,
};

use crate::{
    archive::{Archive, Base, BaseWriter, Moment, Tip},
    failure::Failure,
};

/// The time limit of a hash, which reads the whole state.
const HASH_TIMEOUT: Duration = Duration::from_secs(3_600);

/// A snapshot whose header has arrived.
pub(crate) struct Snapshot {
    parts: SnapshotParts,
    writer: BaseWriter,
}

impl Snapshot {
    /// `tip` is the end of the archive's chain before this call.
    pub(crate) async fn open(
        client: &Client,
        archive: &Archive,
        tip: &Tip,
    ) -> Result<Self, Failure> {
        let mut parts = client.cluster().save_base().await?;
        let Some(Part::Header(header)) = parts.next().await?.and_then(|first| first.part) else {
            return Err(Failure::failed("the node's snapshot has no header"));
        };
        if header.cluster_id != archive.cluster_id() {
            return Err(archive.other_cluster().into());
        }
        Ok(Self { parts, writer: BaseWriter::new(archive, header, tip) })
    }

    pub(crate) const fn at(&self) -> Moment {
        self.writer.at()
    }

    pub(crate) async fn upload(mut self) -> Result<Base, Failure> {
        let copied = self.copy().await;
        if copied.is_err() {
            self.writer.abandon().await;
        }
        copied
    }

    async fn copy(&mut self) -> Result<Base, Failure> {
        let mut chunks = 0;
        let mut bytes = 0;
        loop {
            match self.parts.next().await?.and_then(|next| next.part) {
                Some(Part::Chunk(chunk)) if crc32c::crc32c(&chunk.data) == chunk.crc32c => {
                    chunks += 1;
                    bytes += chunk.data.len() as u64;
                    self.writer.write(chunk.data).await?;
                }
                Some(Part::End(end)) if (end.chunks, end.bytes) == (chunks, bytes) => {
                    return Ok(self.writer.finish().await?);
                }
                _ => {
                    return Err(Failure::failed(
                        "the node's snapshot arrived damaged or incomplete",
                    ));
                }
            }
        }
    }
}

/// The hash of the state that the archive's cluster has now.
pub(crate) async fn state_hash(
    client: &Client,
    archive: &Archive,
) -> Result<StateHashResponse, Failure> {
    let patient = client.with_timeout(HASH_TIMEOUT).cluster();
    let hash = patient.state_hash(StateHashRequest::default()).await?;
    // The response does not name its cluster.
    let status = client.cluster().status(StatusRequest { local: true }).await?;
    if status.cluster_id != archive.cluster_id() {
        return Err(archive.other_cluster().into());
    }
    Ok(hash)
}
