//! Reads the numbers that no outcome has, as the background work of a node does, and teaches them to the
//! generator.

use std::collections::BTreeMap;

use prost::Message as _;

use crate::{
    member::Error,
    requests::{Generator, NAMES, pick},
};
use quorate_proto::shard::v1::DescribeRequest;
use quorate_state_machine::{View, catch_refusal};
use quorate_types::{NodeId, Rng, SessionId};

/// A part of the state to read.
#[derive(Clone, Copy)]
enum Subject {
    Instances,
    Shards,
    DefinitionsAndUsers,
    Session,
    Purge,
    KafkaGroup,
    Head,
}

/// The subjects to draw from. Shards have twice the weight.
const SUBJECTS: [Subject; 8] = [
    Subject::Instances,
    Subject::Shards,
    Subject::Shards,
    Subject::DefinitionsAndUsers,
    Subject::Session,
    Subject::Purge,
    Subject::KafkaGroup,
    Subject::Head,
];
/// How many instances or shards are learned at once.
const ROWS_MAX: usize = 6;

/// Learns what the owners of queries read before a commit.
pub(crate) fn observe_queries(
    view: &View,
    offers: &BTreeMap<u64, u64>,
    generator: &mut Generator,
) -> Result<(), Error> {
    for (&node, &session) in offers {
        for query in view.query_share(NodeId::new(node), SessionId::new(session))?.queries {
            let Some(row) = view.owned_query(query.id, query.epoch)? else { continue };
            generator.note([
                ("name", query.name.as_str().into()),
                ("stream", query.streams.output.as_str().into()),
                ("query_id", query.id.into()),
                ("epoch", query.epoch.into()),
                ("sequence", row.sequence.into()),
            ]);
        }
    }
    Ok(())
}

/// Learns some of the numbers that no outcome has.
pub(crate) fn observe(view: &View, generator: &mut Generator, rng: &mut Rng) -> Result<(), Error> {
    let head = view.head()?;
    let name = pick(rng, &NAMES);
    // Facts inherit the texts of their request. This request only supplies the name.
    let mut learn = |message: &str, encoded: Vec<u8>| {
        let request = DescribeRequest { name: name.to_owned(), ..Default::default() };
        let request = ("quorate.shard.v1.DescribeRequest", &request.encode_to_vec()[..]);
        generator.learn(request, (message, &encoded));
    };
    match SUBJECTS[rng.below(SUBJECTS.len() as u64) as usize] {
        Subject::Instances => {
            for instance in view.instances()?.iter().take(ROWS_MAX) {
                learn("quorate.discovery.v1.Instance", instance.encode_to_vec());
            }
        }
        Subject::Shards => {
            let request = DescribeRequest { name: name.to_owned(), ..Default::default() };
            for shard in catch_refusal(view.describe_shards(&request))?
                .unwrap_or_default()
                .shards
                .iter()
                .take(ROWS_MAX)
            {
                generator.note([
                    ("name", name.into()),
                    ("shard", u64::from(shard.number).into()),
                    ("fencing_token", shard.fencing_token.into()),
                    ("session_id", pick(rng, &[shard.session_id, shard.next_session_id]).into()),
                ]);
            }
        }
        Subject::DefinitionsAndUsers => {
            let definitions =
                catch_refusal(view.definitions(&Default::default()))?.unwrap_or_default();
            learn("quorate.sql.v1.ListDefinitionsResponse", definitions.encode_to_vec());
            let users = view.users(&Default::default())?;
            learn("quorate.auth.v1.ListUsersResponse", users.encode_to_vec());
        }
        Subject::Session => {
            let sessions = view.sessions()?;
            if let Some(session) = sessions.get(rng.below(sessions.len() as u64 + 1) as usize) {
                let id = session.session.value().into();
                let epoch = session.epoch.into();
                let term = head.term.value().into();
                generator.note([("session_id", id), ("epoch", epoch), ("term", term)]);
            }
        }
        Subject::Purge => {
            let node_id = 1 + rng.below(3);
            if let Some(purge) = view.purge_due(node_id)? {
                generator.note([("node_id", node_id.into()), ("purge", purge.into())]);
            }
        }
        Subject::KafkaGroup => {
            if let Some((group, revision)) = view.kafka_group(name)? {
                let generation = ("generation", u64::from(group.generation).into());
                generator.note([("name", name.into()), generation, ("revision", revision.into())]);
            }
        }
        Subject::Head => generator.note([
            ("revision", pick(rng, &[head.revision, head.kv_revision()]).value().into()),
            ("ms", (head.time_offset.as_millis() as u64).into()),
        ]),
    }
    Ok(())
}
