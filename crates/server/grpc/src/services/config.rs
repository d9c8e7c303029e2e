//! `quorate.config.v1.ConfigService`: documents, and the settings of this node.

use super::translate::service;
use quorate_proto::config::v1::{self as pb, config_service_server::ConfigService};

service! {
    ConfigService
    unary {
        effective(pb::EffectiveRequest) => settings,
    }
    watches {
        watch(pb::WatchRequest) => WatchStream,
    }
}
