//! The topics of the requests about offsets, which name them by their ids from version 10 on.

use crate::{
    codec::{Decoded, Reader},
    context::{Context, TopicKey},
    errors::Code,
};
use quorate_proto::command::v1::Reason;

pub(super) fn decode_topic<'a>(version: i16, request: &mut Reader<'a>) -> Decoded<TopicKey<'a>> {
    TopicKey::decode(version >= 10, request)
}

/// The full name of each topic, or the code for its partitions. An error is that of the whole group.
pub(super) async fn full_names(
    context: &Context,
    topics: Vec<TopicKey<'_>>,
) -> Result<Vec<Result<String, Code>>, Code> {
    let refused = |refusal| Code::of_coordinator(&refusal);
    let ids: Vec<_> = topics.iter().copied().filter_map(TopicKey::id).collect();
    let mut by_id = Vec::new().into_iter();
    if !ids.is_empty() {
        let call = context.call().map_err(refused)?;
        by_id = context.api.kafka().topic_names(ids, &call).await.map_err(refused)?.into_iter();
    }
    let full_name = |topic| match topic {
        TopicKey::Name(name) => {
            Ok(context.topic(name).map_err(|_| Code::UNKNOWN_TOPIC_OR_PARTITION))
        }
        TopicKey::Id(_) => match by_id.next().expect("each id has a result") {
            Ok(name) => Ok(Ok(name)),
            Err(refusal) if refusal.reason() == Reason::TopicNotFound => {
                Ok(Err(Code::UNKNOWN_TOPIC_ID))
            }
            Err(refusal) => Err(refused(refusal)),
        },
    };
    topics.into_iter().map(full_name).collect()
}
