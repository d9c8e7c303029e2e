//! The topics of the requests about offsets, which name them by their ids from version 10 on.

use crate::{
    codec::{Decoded, Reader, Writer},
    context::Context,
    errors::Code,
};
use quorate_proto::command::v1::Reason;

/// A topic as a client names it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Topic<'a> {
    Name(&'a str),
    Id([u8; 16]),
}

impl<'a> Topic<'a> {
    pub(super) fn decode(version: i16, request: &mut Reader<'a>) -> Decoded<Self> {
        if version >= 10 { request.uuid().map(Self::Id) } else { request.string().map(Self::Name) }
    }

    pub(super) fn write(self, response: &mut Writer) {
        match self {
            Self::Name(name) => response.string(name),
            Self::Id(id) => response.uuid(id),
        }
    }
}

/// The full name of each topic, or the code for its partitions. An error is that of the whole group.
pub(super) async fn full_names(
    context: &Context,
    topics: Vec<Topic<'_>>,
) -> Result<Vec<Result<String, Code>>, Code> {
    let refused = |refusal| Code::of_coordinator(&refusal);
    let id = |topic: &Topic<'_>| if let Topic::Id(id) = *topic { Some(id) } else { None };
    let ids: Vec<_> = topics.iter().filter_map(id).collect();
    let mut by_id = Vec::new().into_iter();
    if !ids.is_empty() {
        let call = context.call().map_err(refused)?;
        by_id = context.api.kafka().topic_names(ids, &call).await.map_err(refused)?.into_iter();
    }
    let full_name = |topic| match topic {
        Topic::Name(name) => Ok(context.topic(name).map_err(|_| Code::UNKNOWN_TOPIC_OR_PARTITION)),
        Topic::Id(_) => match by_id.next().expect("each id has a result") {
            Ok(name) => Ok(Ok(name)),
            Err(refusal) if refusal.reason() == Reason::TopicNotFound => {
                Ok(Err(Code::UNKNOWN_TOPIC_ID))
            }
            Err(refusal) => Err(refused(refusal)),
        },
    };
    topics.into_iter().map(full_name).collect()
}
