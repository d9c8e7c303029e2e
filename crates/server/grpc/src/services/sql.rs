//! `quorate.sql.v1.SqlService`: statements, and the catalog.

use super::translate::service;
use quorate_proto::sql::v1::{self as pb, sql_service_server::SqlService};

service! {
    SqlService
    unary {}
    watches {
        execute(pb::ExecuteRequest) => ExecuteStream,
    }
}
