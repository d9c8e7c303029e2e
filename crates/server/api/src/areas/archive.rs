//! Archives: streams the committed log to archivers, takes their reports, and measures their lag.
//!
//! A stream looks for new entries at an interval, so that no write pays for waking it. It holds no
//! log: only a report does that, within the limits of decision 24.

use std::sync::Arc;

use prost::Message as _;
use tokio::time::{Instant, sleep};

use crate::{
    call::Call,
    node::{Api, invalid},
    read::Read,
    watch::Watch,
};
use quorate_proto::{
    cluster::v1::{
        ArchiveStatus, FollowLogRequest, FollowLogResponse, ListArchivesRequest,
        ListArchivesResponse, ReportArchiveRequest, ReportArchiveResponse,
    },
    command::v1::{Refusal, command::Op, record_call},
};
use quorate_replica::{
    Handle,
    streaming::{Queue, Updates, updates},
    to_refusal,
};
use quorate_state_machine::{ArchiveRecord, View, validate};
use quorate_types::{Duration, LogIndex, LogTime};

/// The pause of a stream that has sent all committed entries.
const BATCH_INTERVAL: Duration = Duration::from_millis(200);

/// A stream without entries responds at this interval.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);

/// A response ends with the entry that reaches this size in bytes.
const BATCH_BYTES: usize = 1 << 20;

impl Watch for FollowLogRequest {
    type Response = FollowLogResponse;

    async fn open(
        self: Arc<Self>,
        api: &Arc<Api>,
        call: Call,
    ) -> Result<Updates<FollowLogResponse>, Refusal> {
        let view = api.view(false, &call).await?;
        let after_index = self.after_index;
        let cluster_id = view.archived_cluster(&self.cluster_id).map_err(to_refusal)?;
        let after = LogIndex::new(after_index);
        let last = view.head().map_err(to_refusal)?.index;
        drop(view);
        if after > last {
            return Err(invalid(format!(
                "`after_index` is {after}, but the committed log ends at {last}: the caller has \
                 another history"
            )));
        }
        api.node.check_log_after(after)?;
        let recorded = Self { after_index, ..Self::default() };
        api.record(record_call::Call::FollowLog(recorded), &call).await?;
        let node = api.node.clone();
        Ok(updates(api.scope(call), move |queue| stream(node, cluster_id, after, queue)))
    }
}

async fn stream(
    node: Handle,
    cluster_id: String,
    mut after: LogIndex,
    queue: Queue<FollowLogResponse>,
) -> Result<(), Refusal> {
    let mut heartbeat_at = Instant::now();
    loop {
        let committed = node.commit_index();
        if after < committed || heartbeat_at <= Instant::now() {
            let Ok(slot) = queue.reserve_read().await else { return Ok(()) };
            let entries = node.read_log(after, BATCH_BYTES).await?;
            after = entries.last().map_or(after, |entry| LogIndex::new(entry.index));
            let is_behind = after < committed && !entries.is_empty();
            let commit_index = node.commit_index().max(after).value();
            let offset = node.view().head().map_err(to_refusal)?.time_offset;
            let response = FollowLogResponse {
                cluster_id: cluster_id.clone(),
                commit_index,
                entries,
                time_offset_ms: u64::try_from(offset.as_millis()).unwrap_or(u64::MAX),
                clock_ms: node.time_of_day().as_millis(),
            };
            queue.resize(slot, response.encoded_len()).send(response);
            heartbeat_at = Instant::now() + HEARTBEAT_INTERVAL;
            if is_behind {
                continue;
            }
        }
        sleep(BATCH_INTERVAL).await;
    }
}

impl Read for ListArchivesRequest {
    fn is_short(&self) -> bool {
        true
    }

    fn run(&self, view: &View) -> Result<ListArchivesResponse, Refusal> {
        let records = view.archives().map_err(to_refusal)?;
        Ok(ListArchivesResponse { archives: records.iter().map(ArchiveRecord::status).collect() })
    }
}

impl Api {
    /// Records what an archive has, unless that is no news.
    ///
    /// # Errors
    /// `WRONG_IDENTITY`, or as [`Api::execute`].
    pub async fn report_archive(
        &self,
        request: ReportArchiveRequest,
        call: Call,
    ) -> Result<ReportArchiveResponse, Refusal> {
        let op = Op::from(request.clone());
        validate(&op)?;
        self.authorize(&call, &op).await?;
        self.barrier(call.deadline).await?;
        if !self.node.read(call.deadline, |view| view.report_has_news(&request)).await? {
            return Ok(ReportArchiveResponse {});
        }
        self.change(request, call).await
    }

    /// The archives with their lags.
    ///
    /// # Errors
    /// As [`Api::read`].
    pub async fn list_archives(
        &self,
        request: ListArchivesRequest,
        call: Call,
    ) -> Result<ListArchivesResponse, Refusal> {
        let mut response = self.read(request, call).await?;
        // Another node may have served the read, but the lag needs this node's log.
        let measured = self.measure_archives().await.unwrap_or_default();
        let name = |status: &ArchiveStatus| status.archive.as_ref().map(|own| own.name.clone());
        for status in &mut response.archives {
            status.lag =
                measured.iter().find(|own| name(own) == name(status)).and_then(|own| own.lag);
        }
        Ok(response)
    }

    /// The longest lag of an archive at the last survey; zero without archives.
    #[must_use]
    pub fn archive_lag(&self) -> Duration {
        let lags = self.surveys.archives().into_iter().filter_map(|status| status.lag);
        lags.filter_map(|lag| Duration::try_from(lag).ok()).max().unwrap_or_default()
    }

    /// The archives in this node's state with their lags, and without their URLs.
    pub(crate) async fn measure_archives(&self) -> Result<Vec<ArchiveStatus>, Refusal> {
        let (records, head) = {
            let view = self.node.view();
            (view.archives().map_err(to_refusal)?, view.head().map_err(to_refusal)?)
        };
        let mut statuses = Vec::new();
        for record in records {
            let mut lag = Duration::ZERO;
            if record.complete_through() < head.index {
                // The archive's last entry may be much older than the next, if the cluster was idle.
                let next =
                    self.node.read_log(record.complete_through(), 1).await.unwrap_or_default();
                // The founding entries have no time.
                let since = match next.first() {
                    Some(entry) if entry.time_ms > 0 && !record.complete_through().is_zero() => {
                        LogTime::from_millis(entry.time_ms).before(head.time_offset)
                    }
                    _ => record.last_time(),
                };
                lag = self.node.time_of_day().since(since);
            }
            let mut status = ArchiveStatus { lag: lag.try_into().ok(), ..record.status() };
            status.archive.iter_mut().for_each(|archive| archive.url.clear());
            statuses.push(status);
        }
        Ok(statuses)
    }
}
