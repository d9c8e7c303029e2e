//! Generates requests and commands from the descriptors of the protos.
//!
//! Nothing here names a command, so a new one joins by itself. The name of a field decides its value
//! (`values.rs`), and ids come from earlier responses (`facts.rs`).

mod facts;
mod generator;
mod operations;
mod rewrite;
mod schema;
mod values;

pub use facts::Value;
pub use generator::Generator;
pub use operations::is_valid_request;
pub(crate) use operations::{COMMAND, OPERATIONS, Operation, operation_of};
pub use schema::Schema;
pub use values::{CLUSTER_ID, NAMES, PERSONAL_STREAM, TENANTS, chance, pick, token_hash};
pub(crate) use values::{ISSUER, PAYLOAD_MARK};
