//! Converts the JSON of a transaction one operation at a time.
//!
//! Reflection takes a kilobyte for each message, and its recursion ends at 42 transactions inside each
//! other. Here only the text of each list is split, and only one operation is parsed at once.

use prost::{Message as _, encoding::bytes};
use prost_reflect::{DeserializeOptions, DynamicMessage, Kind, MessageDescriptor};
use serde::Deserialize;
use serde_json::{Deserializer, Result, value::RawValue};

/// The tag of `RequestOp.request_txn`.
const NESTED_TAG: u32 = 4;

#[derive(Deserialize)]
struct Lists<'a> {
    #[serde(borrow)]
    compare: Option<Vec<&'a RawValue>>,
    #[serde(borrow)]
    success: Option<Vec<&'a RawValue>>,
    #[serde(borrow)]
    failure: Option<Vec<&'a RawValue>>,
}

#[derive(Deserialize)]
struct Operation<'a> {
    #[serde(borrow, alias = "requestTxn")]
    request_txn: Option<&'a RawValue>,
}

/// Whether this is the request of a transaction.
pub(super) fn is_transaction(message: &MessageDescriptor) -> bool {
    message.name() == "TxnRequest"
}

/// Encodes the JSON of any message. The caller has bounded its depth.
pub(super) fn encode(message: &MessageDescriptor, json: &[u8]) -> Result<Vec<u8>> {
    if !is_transaction(message) {
        let options = DeserializeOptions::new().deny_unknown_fields(false);
        let mut json = Deserializer::from_slice(json);
        let parsed = DynamicMessage::deserialize_with_options(message.clone(), &mut json, &options);
        return Ok(parsed?.encode_to_vec());
    }
    let Lists { compare, success, failure } = serde_json::from_slice(json)?;
    let mut all = Vec::new();
    for (field, list) in message.fields().zip([compare, success, failure]) {
        let Kind::Message(element) = field.kind() else {
            unreachable!("each is a list of messages")
        };
        for json in list.into_iter().flatten().map(|json| json.get().as_bytes()) {
            let nested = match element.name() {
                "RequestOp" => serde_json::from_slice::<Operation<'_>>(json)?.request_txn,
                _ => None,
            };
            let mut encoded = Vec::new();
            match nested {
                Some(nested) => {
                    let nested = encode(message, nested.get().as_bytes())?;
                    bytes::encode(NESTED_TAG, &nested, &mut encoded);
                }
                None => encoded = encode(&element, json)?,
            }
            bytes::encode(field.number(), &encoded, &mut all);
        }
    }
    Ok(all)
}
