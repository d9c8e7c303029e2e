//! `quorate.event.v1.EventService`: event streams.

use super::translate::service;
use quorate_proto::event::v1::{self as pb, event_service_server::EventService};

service! {
    EventService
    unary {
        append(pb::AppendRequest) => change,
        list_streams(pb::ListStreamsRequest) => read,
        describe_stream(pb::DescribeStreamRequest) => read,
        set_stream_limits(pb::SetStreamLimitsRequest) => change,
        set_prefix_limits(pb::SetPrefixLimitsRequest) => change,
        list_prefix_limits(pb::ListPrefixLimitsRequest) => read,
        trim_stream(pb::TrimStreamRequest) => change,
        delete_stream(pb::DeleteStreamRequest) => change,
    }
    watches {
        read(pb::ReadRequest) => ReadStream,
        subscribe(pb::SubscribeRequest) => SubscribeStream,
    }
}
