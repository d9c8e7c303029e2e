//! Callers and queueing backends, with the shipped policies, outlier detector, retry budget and
//! deadlines between them.

mod check;
mod run;
mod scenario;

pub(crate) use scenario::Traffic;
