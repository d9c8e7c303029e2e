//! Counts the connections of a listener.

use core::fmt;

/// Counts connections. `listener` is [`ListenOptions::listener`](crate::ListenOptions::listener).
pub trait Meter: fmt::Debug + Send + Sync {
    /// A connection was opened; [`Meter::closed`] follows for each.
    fn opened(&self, listener: &'static str);

    /// A connection was closed.
    fn closed(&self, listener: &'static str);

    /// A connection was closed immediately because too many were open.
    fn refused(&self, listener: &'static str);

    /// A connection has entered a budget of unauthenticated callers, or has left it.
    fn budgeted(&self, _listener: &'static str, _has_entered: bool) {}

    /// The node ends a connection; `reason` is `evicted`, `login_timeout` or `stalled`.
    fn ended(&self, _listener: &'static str, _reason: &'static str) {}

    /// A connection was rejected before its first request; `reason` is
    /// [`Fault::name`](crate::Fault::name).
    fn handshake_failed(&self, listener: &'static str, reason: &'static str);

    /// The certificates were reloaded; `accepted` if they are now in use.
    fn certificates_reloaded(&self, listener: &'static str, accepted: bool);

    /// The `file` in use, `certificate` or `ca`, expires at this time in seconds since 1970.
    fn certificate_expires(&self, listener: &'static str, file: &'static str, at: i64);
}

/// Counts nothing.
impl Meter for () {
    fn opened(&self, _: &'static str) {}

    fn closed(&self, _: &'static str) {}

    fn refused(&self, _: &'static str) {}

    fn handshake_failed(&self, _: &'static str, _: &'static str) {}

    fn certificates_reloaded(&self, _: &'static str, _: bool) {}

    fn certificate_expires(&self, _: &'static str, _: &'static str, _: i64) {}
}
