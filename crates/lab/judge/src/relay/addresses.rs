//! Replaces the addresses of the nodes by those of a relay. A client that learned one would bypass the faults.

use std::collections::BTreeMap;

use bytes::Bytes;
use prost::Message as _;
use prost_reflect::{DynamicMessage, Value};
use tonic::{Status, metadata::MetadataMap};

use crate::rpc;
use quorate_proto::{
    LEADER_KEY,
    status::{from_refusal, to_refusal},
};

/// The packages whose responses can name a node.
const NAMING_NODES: [&str; 2] = ["/quorate.cluster.", "/quorate.discovery."];

/// The address of a relay for each address of a node.
pub(super) struct Addresses(pub(super) BTreeMap<String, String>);

impl Addresses {
    pub(super) fn in_metadata(&self, metadata: &mut MetadataMap) {
        let leader = metadata.remove(LEADER_KEY);
        let own = leader.and_then(|leader| self.0.get(leader.to_str().ok()?)?.parse().ok());
        if let Some(own) = own {
            metadata.insert(LEADER_KEY, own);
        }
    }

    pub(super) fn in_status(&self, mut status: Status) -> Status {
        self.in_metadata(status.metadata_mut());
        let Some(mut refusal) = to_refusal(&status) else { return status };
        let Some(leader) = refusal.metadata.get_mut("leader_address") else { return status };
        if let Some(own) = self.0.get(leader) {
            refusal.message = refusal.message.replace(leader.as_str(), own);
            own.clone_into(leader);
        }
        let mut replaced = from_refusal(refusal);
        *replaced.metadata_mut() = status.metadata().clone();
        replaced
    }

    pub(super) fn in_response(&self, path: &str, response: Bytes) -> Bytes {
        if !NAMING_NODES.iter().any(|package| path.starts_with(package)) {
            return response;
        }
        let decoded = rpc::method(path)
            .and_then(|method| DynamicMessage::decode(method.output(), response.clone()).ok());
        let Some(mut message) = decoded else { return response };
        self.in_message(&mut message);
        message.encode_to_vec().into()
    }

    fn in_message(&self, message: &mut DynamicMessage) {
        for (_, value) in message.fields_mut() {
            self.in_value(value);
        }
    }

    fn in_value(&self, value: &mut Value) {
        match value {
            Value::String(text) => {
                if let Some(own) = self.0.get(text) {
                    own.clone_into(text);
                }
            }
            Value::Message(message) => self.in_message(message),
            Value::List(items) => items.iter_mut().for_each(|item| self.in_value(item)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_proto::{
        Unary as _,
        command::v1::Reason,
        discovery::v1::{Instance, ResolveRequest, ResolveResponse},
        refusal,
    };

    use super::*;

    #[test]
    fn headers_refusals_and_the_registry_name_the_relay_in_place_of_a_node() {
        let addresses = Addresses([("node:1".to_owned(), "relay:1".to_owned())].into());

        let mut status =
            from_refusal(refusal(Reason::NotLeader, "ask node:1").with("leader_address", "node:1"));
        status.metadata_mut().insert(LEADER_KEY, "node:1".parse().unwrap());
        let status = addresses.in_status(status);
        assert_eq!(status.message(), "ask relay:1");
        assert_eq!(status.metadata().get(LEADER_KEY).unwrap(), "relay:1");
        assert_eq!(to_refusal(&status).unwrap().metadata["leader_address"], "relay:1");

        let registry = |addresses: [&str; 2]| {
            let instances = addresses
                .map(|address| Instance { address: address.into(), ..Instance::default() });
            Bytes::from(
                ResolveResponse { instances: instances.into(), ..ResolveResponse::default() }
                    .encode_to_vec(),
            )
        };
        let replaced =
            addresses.in_response(ResolveRequest::METHOD.path, registry(["node:1", "api:80"]));
        assert_eq!(replaced, registry(["relay:1", "api:80"]));
    }
}
