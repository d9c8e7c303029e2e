//! The variables with which a program under test finds a test cluster.

use std::ffi::OsString;

use super::Cluster;

impl Cluster {
    /// The usual variables for a client of this cluster, such as `QUORATE_ENDPOINTS`. Pass them to the program
    /// under test with [`Command::envs`](std::process::Command::envs), or it uses your own cluster.
    ///
    /// Without TLS or permissions, their variables are absent; those that the program inherits then stay.
    #[must_use]
    pub fn env(&self) -> Vec<(&'static str, OsString)> {
        let mut variables = vec![("QUORATE_ENDPOINTS", self.endpoints().join(",").into())];
        if self.tls.is_some() {
            variables.push(("QUORATE_TLS_CA", self.ca_file().into()));
        }
        if self.token_file().exists() {
            variables.push(("QUORATE_TOKEN_FILE", self.token_file().into()));
        }
        variables
    }
}
