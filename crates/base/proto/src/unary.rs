//! The unary methods, found by their request.

/// A request of a unary method. It is implemented for all of them.
pub trait Unary: prost::Message + 'static {
    /// The method's response.
    type Response: prost::Message + Default + 'static;

    /// The method.
    const METHOD: Method;

    /// The field `request_id`; `None` if the message has no such field.
    fn request_id_mut(&mut self) -> Option<&mut String>;
}

/// The name of a method, and whether it may be repeated.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct Method {
    /// The service, such as `quorate.kv.v1.KvService`.
    pub service: &'static str,
    /// The method within the service, such as `Range`.
    pub name: &'static str,
    /// The path in a request: `/quorate.kv.v1.KvService/Range`.
    pub path: &'static str,
    /// The effect of a call. It assumes that a request with a field for an id has an id.
    pub effect: Effect,
    /// Whether it returns at once, renews nothing and lists nothing, so that it suits a batch.
    pub is_small: bool,
}

/// The effect of a call, which determines whether it can be repeated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Effect {
    /// It changes nothing.
    Read,
    /// It changes something, but at most once, even if it is sent several times.
    Write,
    /// It may take effect twice if it is sent twice.
    Once,
}

include!("../generated/unary.rs");
