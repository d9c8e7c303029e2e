//! Refuses the numbers that a client has from a history that a restore has discarded (decision 76).
//!
//! A request names the clusters from which its versions and positions come. A number is accepted only
//! if what it counts happened before those clusters' histories and this one parted. Every state of
//! this cluster has all of that, so the check needs neither a current state nor the log.

use std::any::Any;

use crate::{call::Call, node::Api};
use quorate_proto::{
    command::v1::{Reason, Refusal},
    event::v1::DescribeStreamRequest,
    group::v1::DescribeRequest,
    kept::{Counter, Kept, kept},
    kv::v1::RangeRequest,
    refusal,
};
use quorate_replica::to_refusal;
use quorate_state_machine::{Ancestor, Error, Requires, Selection, View};
use quorate_types::ClusterId;

impl Api {
    /// The id of this cluster, once this node knows it.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.node.directory().cluster_id().or_else(|| self.node.view().cluster_id().ok()?)
    }

    /// Whether [`Api::check_history`] has something to check.
    pub(crate) fn may_be_lost(&self, request: &dyn Any, call: &Call) -> bool {
        match &call.origins {
            Some(origins) if origins.split(',').any(|id| !self.is_own(id)) => true,
            _ => kept(request).iter().any(|number| number.counter == Counter::Revision),
        }
    }

    fn is_own(&self, id: &str) -> bool {
        ClusterId::parse(id.trim()).is_some_and(|id| self.cluster_id() == Some(id))
    }

    /// Refuses a request with a number of another history. It authorizes the request first, because the
    /// refusal reveals something about the names in it.
    pub(crate) async fn check_history<R: Requires + Sync + 'static>(
        &self,
        request: &R,
        call: &Call,
    ) -> Result<(), Refusal> {
        self.check_numbers(&kept(request), request, call).await
    }

    pub(super) async fn check_numbers(
        &self,
        numbers: &[Kept<'_>],
        request: &(dyn Requires + Sync),
        call: &Call,
    ) -> Result<(), Refusal> {
        if numbers.is_empty() {
            return Ok(());
        }
        if self.cluster_id().is_none() {
            self.barrier(call.deadline).await?;
        }
        self.authorize(call, request).await?;
        let origins = call.origins.iter().flat_map(|origins| origins.split(','));
        let others: Vec<String> =
            origins.filter(|id| !self.is_own(id)).map(|id| id.trim().to_lowercase()).collect();
        let own = self.cluster_id().map(|id| id.to_string()).unwrap_or_default();
        let numbers: Vec<_> =
            numbers.iter().map(|kept| (kept.counter, kept.name.to_vec(), kept.value)).collect();
        let check = move |view: &View| {
            let ancestors = view.ancestors().map_err(to_refusal)?;
            let shared = shared(&ancestors, &others);
            for (counter, name, value) in &numbers {
                let number = Number { counter: *counter, name, value: *value };
                if number.counter == Counter::Revision {
                    check_revision(&ancestors, number.value)?;
                } else if let Some(shared) = &shared
                    && !number.is_in(view, shared).map_err(to_refusal)?
                {
                    return Err(number.refusal(shared, &own));
                }
            }
            Ok(())
        };
        self.scan(call.tenant, call.deadline, check).await
    }
}

/// The end of what this cluster shares with all of these; `None` if there are none. It shares nothing
/// that it knows of with a cluster that is not its ancestor, such as another restore of its backup.
fn shared(ancestors: &[Ancestor], others: &[String]) -> Option<Ancestor> {
    let places = others.iter().map(|id| ancestors.iter().position(|known| known.cluster_id == *id));
    // An unknown cluster is `None`, which sorts first and yields the empty history.
    Some(places.min()?.map(|place| ancestors[place].clone()).unwrap_or_default())
}

/// "Not changed since this revision" would hold for a key whose change was lost. Revisions are never
/// used again, so this needs no cluster's id, and also protects etcd's clients.
fn check_revision(ancestors: &[Ancestor], revision: u64) -> Result<(), Refusal> {
    let is_lost = |at: &&Ancestor| at.revision < revision && revision < at.next_revision;
    let Some(at) = ancestors.iter().find(is_lost) else { return Ok(()) };
    let message = format!("revision {revision} was lost in a restore; read the key again");
    Err(refusal(Reason::Compacted, message).with("compact_revision", at.next_revision))
}

/// A kept number, whatever its role is.
#[derive(Clone, Copy)]
struct Number<'a> {
    counter: Counter,
    name: &'a [u8],
    value: u64,
}

impl Number<'_> {
    /// Whether the number was assigned before the end of `shared`. In doubt, it was not.
    fn is_in(self, view: &View, shared: &Ancestor) -> Result<bool, Error> {
        match self.find_in(view, shared) {
            Err(Error::Refused(_)) => Ok(false),
            found => found,
        }
    }

    fn find_in(self, view: &View, shared: &Ancestor) -> Result<bool, Error> {
        let name = String::from_utf8_lossy(self.name);
        let value = self.value;
        Ok(match self.counter {
            Counter::Position => value <= shared.position,
            Counter::Notice => value <= shared.notices,
            Counter::Erasure => value <= shared.erasure_id,
            Counter::Revision => value <= shared.revision,
            Counter::Stream => has_version(view, &name, value, shared.position)?,
            Counter::Group => {
                let request = DescribeRequest { group: name.into_owned(), stale: true };
                let progress = view.describe_group(&request)?.progress.unwrap_or_default();
                match progress.group.unwrap_or_default().stream.as_str() {
                    "" => value <= shared.position,
                    stream => has_version(view, stream, value, shared.position)?,
                }
            }
            Counter::Document => view.document_history(&name)?.iter().any(|document| {
                document.version >= value && document.revision <= shared.coordination_revision
            }),
            Counter::Key => {
                let key = self.name.to_vec().into();
                let found =
                    view.range(&RangeRequest { key, keys_only: true, ..Default::default() })?;
                found.kvs.iter().any(|kv| kv.version >= value && kv.mod_revision <= shared.revision)
            }
        })
    }

    fn refusal(self, shared: &Ancestor, own: &str) -> Refusal {
        let name = String::from_utf8_lossy(self.name);
        let value = self.value;
        let (number, source) = match self.counter {
            Counter::Position => (format!("position {value}"), "the events"),
            Counter::Notice => (format!("deletion {value}"), "the deletions"),
            Counter::Erasure => (format!("erasure {value}"), "the erasure"),
            Counter::Revision => (format!("revision {value}"), "the key"),
            Counter::Stream => (format!("version {value} of stream {name:.200?}"), "the stream"),
            Counter::Group => (format!("event {value} of group {name:.200?}"), "the group"),
            Counter::Document => {
                (format!("version {value} of document {name:.200?}"), "the document")
            }
            Counter::Key => (format!("version {value} of key {name:.200?}"), "the key"),
        };
        let message = format!(
            "{number} is from before a restore, or from another cluster, and can mean something else \
             here; read {source} again"
        );
        refusal(Reason::WrongIdentity, message)
            .with("cluster_id", own)
            .with("shared_position", shared.position)
    }
}

/// Whether a stream had reached a version at a position.
fn has_version(view: &View, stream: &str, version: u64, position: u64) -> Result<bool, Error> {
    let request = DescribeStreamRequest { stream: stream.to_owned(), stale: true };
    let found = view.describe_stream(&request)?.stream.unwrap_or_default();
    if version > found.version || found.last_position <= position {
        return Ok(version <= found.version);
    }
    if version < found.first_version && (1..=position).contains(&found.last_removed_position) {
        return Ok(true);
    }
    let of = Selection { stream, filters: &[], backwards: false };
    let next = view.stored_page(&of, version.max(found.first_version), 1, 1)?.events;
    Ok(next.first().is_some_and(|event| event.position <= position))
}
