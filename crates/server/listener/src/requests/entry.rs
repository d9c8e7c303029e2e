//! The entry of every call: it is admitted, measured from here on, and authenticated.
//!
//! It takes typed values and knows no transport. gRPC, plain HTTP and the calls of a batch differ only in how their
//! messages arrive and leave.

use super::{
    MeasuredMethod, OpenRequest, Requests,
    head::{CallHead, CallOptions},
};
use quorate_api::{AdmittedCall, Api, Arrival, Call, Refusal, Rejection, Ticket};

/// A call that was admitted. Its caller is not yet authenticated.
///
/// It is passed in a box, because each future on its way would keep two copies.
pub(super) struct Entered {
    pub(super) admitted: AdmittedCall,
    pub(super) ticket: Ticket,
    options: CallOptions,
}

impl Requests {
    /// Admits a call. It counts as open until the first result is dropped, also if it is rejected.
    pub(super) fn enter(
        &self,
        measured: MeasuredMethod,
        head: CallHead,
    ) -> (OpenRequest, Result<Box<Entered>, Rejection>) {
        let CallHead { principal, connection, timeout, mut options } = head;
        let arrival = Arrival {
            operation: measured.method,
            principal,
            connection: Some(connection),
            timeout,
        };
        let admitted = self.admission.admit(arrival);
        if admitted.is_err() {
            // Under overload, rejections must not also flood the collector of spans.
            options.parent = None;
        }
        let open = OpenRequest::new(&self.reporters, measured, &options);
        (open, admitted.map(|(admitted, ticket)| Box::new(Entered { admitted, ticket, options })))
    }
}

impl Entered {
    /// Authenticates the caller. Only the tests of this crate have no `api`.
    pub(super) async fn authenticate(
        self: Box<Self>,
        api: Option<&Api>,
    ) -> Result<(Call, Ticket), Refusal> {
        let mut call = match api {
            Some(api) => api.authenticate(self.admitted).await?,
            None => self.admitted.authenticate_public().expect("a test's rows are public"),
        };
        if let Some(origins) = &self.options.origins {
            call.set_origins(origins);
        }
        call.is_base = self.options.is_base;
        call.view_wait = self.options.view_wait;
        Ok((call, self.ticket))
    }
}
