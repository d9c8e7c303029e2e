//! Compares what the client reported with what it finally reads on each member.

use serde::Deserialize;

use crate::models::parameters::{millis, within};
use crate::recorder::{Ended, Finding, list};
use quorate_proto::event::v1::RecordedEvent;

/// An append, as the client saw it.
pub(super) struct Order {
    pub(super) op: u64,
    pub(super) name: String,
    pub(super) since: u64,
    pub(super) attempts: u64,
    /// How it ended, and after how many milliseconds.
    pub(super) ended: Option<(Ended, u64)>,
}

/// The final read of the stream on one member.
pub(super) struct Read {
    pub(super) op: u64,
    pub(super) events: Vec<RecordedEvent>,
    pub(super) hash: String,
}

#[derive(Clone, Copy, Debug, Deserialize)]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub(super) enum Check {
    /// An acknowledged order is stored once, a failed one never, any other at most once.
    OutcomesAreTrue,
    ReplicasAgree,
    /// Only a few orders are not acknowledged soon enough.
    InTime {
        #[serde(deserialize_with = "millis")]
        within_ms: u64,
        #[serde(deserialize_with = "within::<_, 0, 60>")]
        late_orders_max: u64,
    },
}

impl Check {
    pub(super) const fn rule(self) -> &'static str {
        match self {
            Self::OutcomesAreTrue => "outcomes-are-true",
            Self::ReplicasAgree => "replicas-agree",
            Self::InTime { .. } => "answers-in-time",
        }
    }

    /// The leader's read comes first.
    pub(super) fn evaluate(self, orders: &[Order], reads: &[Read]) -> Finding {
        match self {
            Self::OutcomesAreTrue => outcomes_are_true(orders, &reads[0]),
            Self::ReplicasAgree => replicas_agree(orders, reads),
            Self::InTime { within_ms, late_orders_max } => {
                in_time(orders, within_ms, late_orders_max)
            }
        }
    }
}

fn outcomes_are_true(orders: &[Order], read: &Read) -> Finding {
    for order in orders {
        let stored = read.events.iter().filter(|event| event.r#type == order.name);
        let versions: Vec<u64> = stored.map(|event| event.version).collect();
        let why = match (order.ended, &versions[..]) {
            (Some((Ended::Ok, _)), []) => "was acknowledged, but is not in the stream".into(),
            (Some((Ended::Failed, _)), [version]) => {
                format!("was reported as failed, but is in the stream at version {version}")
            }
            (_, [] | [_]) => continue,
            _ => format!("is in the stream more than once, at versions {}", list(versions)),
        };
        return Finding::Broken(vec![order.op, read.op], why);
    }
    Finding::Held("the stream has every acknowledged order, no failed one, and none twice".into())
}

fn replicas_agree(orders: &[Order], reads: &[Read]) -> Finding {
    let right = &reads[0];
    let Some(read) = reads.iter().find(|read| read.hash != right.hash) else {
        return Finding::Held(format!("all states have the hash {}", right.hash));
    };
    let differs = right.events.iter().find(|event| !read.events.contains(event));
    let order = differs.and_then(|event| orders.iter().find(|order| order.name == event.r#type));
    let what = order.map_or("its state".into(), |order| format!("the content of {}", order.name));
    let hashes = format!("the state hashes are {} and {}", read.hash, right.hash);
    let ops = [read.op, right.op].into_iter().chain(order.map(|order| order.op));
    Finding::Broken(ops.collect(), format!("differs from the leader in {what}; {hashes}"))
}

fn in_time(orders: &[Order], limit: u64, late_max: u64) -> Finding {
    let latency = |order: &Order| order.ended.filter(|end| end.0 == Ended::Ok).map(|end| end.1);
    let late: Vec<_> =
        orders.iter().filter(|one| latency(one).is_none_or(|ms| ms > limit)).collect();
    let total = format!(
        "{} of {} orders took over {limit} ms; the limit is {late_max}",
        late.len(),
        orders.len()
    );
    let Some(order) = late.get(late_max as usize) else { return Finding::Held(total) };
    let outcome = latency(order).map_or("got no answer".into(), |ms| format!("took {ms} ms"));
    Finding::Broken(
        vec![order.op],
        format!("{outcome}, and is the first late one beyond the limit. In all, {total}"),
    )
}
