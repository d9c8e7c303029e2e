//! Finds the function that serves an encoded request, for the calls of a batch.

use super::{
    auth, cluster, config, discovery, election, event, group, kv, lock, session, shard, sql,
    transaction,
};
use quorate_listener::ServeMessage;

/// The function for the unary RPC with this path.
pub(crate) fn handler(path: &str) -> Option<ServeMessage> {
    let services = [
        kv::HANDLERS,
        event::HANDLERS,
        lock::HANDLERS,
        group::HANDLERS,
        transaction::HANDLERS,
        discovery::HANDLERS,
        election::HANDLERS,
        session::HANDLERS,
        config::HANDLERS,
        shard::HANDLERS,
        sql::HANDLERS,
        cluster::HANDLERS,
        auth::HANDLERS,
    ];
    services.into_iter().flatten().find(|(known, _)| *known == path).map(|(_, serve)| *serve)
}

#[cfg(test)]
mod tests {
    use quorate_api::Kind;

    use super::*;
    use crate::methods::METHODS;

    #[test]
    fn each_read_and_each_change_has_a_handler() {
        for method in
            METHODS.iter().filter(|method| matches!(method.kind, Kind::Read | Kind::Change))
        {
            assert!(handler(method.name).is_some(), "{}", method.name);
        }
    }
}
