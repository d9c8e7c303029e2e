//! The unary methods, found by their request.

/// A request of a unary method. It is implemented for all of them.
pub trait Unary: prost::Message {
    /// The method's response.
    type Response: prost::Message + Default;

    /// The method.
    const METHOD: Method;
}

/// The name of a method.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Method {
    /// The service, such as `quorate.kv.v1.KvService`.
    pub service: &'static str,
    /// The method within the service, such as `Range`.
    pub name: &'static str,
    /// The path in a request: `/quorate.kv.v1.KvService/Range`.
    pub path: &'static str,
}

include!("../generated/unary.rs");
