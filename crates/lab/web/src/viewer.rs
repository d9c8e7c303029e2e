//! The viewer of the page, whose token the cluster checks.
//!
//! The server never lends its own token or certificate. It uses them only in a laboratory, for the
//! workload, the faults and the picture, and these need a viewer who is an administrator.

use std::{
    collections::{BTreeMap, VecDeque},
    sync::Mutex,
    time::Duration,
};

use axum::{
    extract::FromRequestParts,
    http::{StatusCode, request::Parts},
};
use futures_util::{StreamExt as _, stream::FuturesUnordered};
use tokio::time::sleep;
use tonic::{
    Code,
    metadata::{MetadataMap, MetadataValue},
};

use crate::answer::Failure;
use quorate_client::{Client, Error, Reason};
use quorate_net::{Token, token_sha256};
use quorate_proto::cluster::v1::{ObserveRequest, StatusRequest};

/// The header with the viewer's token. `Authorization` carries the page's login.
const TOKEN_HEADER: &str = "quorate-token";

/// The pause between two checks of a viewer whose stream is open.
const RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// How long a check waits for the nodes: if the viewer is admitted without an answer, and if not.
const SHORT_LIMIT: Duration = Duration::from_secs(1);
const LONG_LIMIT: Duration = Duration::from_secs(5);

/// The most viewers that are remembered.
const REMEMBERED_MAX: usize = 64;

/// The sender of a request. The default has no token.
#[derive(Clone, Debug, Default)]
pub(crate) struct Viewer(Option<Token>);

impl<S: Sync> FromRequestParts<S> for Viewer {
    type Rejection = Failure;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Failure> {
        let text =
            parts.headers.get(TOKEN_HEADER).map(|header| header.to_str().unwrap_or_default());
        text.map(str::parse::<Token>).transpose().map(Self).map_err(Failure::needs_token)
    }
}

impl Viewer {
    pub(crate) const fn has_token(&self) -> bool {
        self.0.is_some()
    }

    /// The client with this viewer's rights. Nodes ignore the certificate of a call that has the
    /// header, even without a token.
    pub(crate) fn client(&self, server: &Client) -> Client {
        let text =
            self.0.as_ref().map_or("Bearer".into(), |token| format!("Bearer {}", token.expose()));
        let mut value = MetadataValue::try_from(text).expect("a token is ASCII");
        value.set_sensitive(true);
        let mut metadata = MetadataMap::new();
        metadata.insert("authorization", value);
        server.with_metadata(metadata)
    }

    fn hash(&self) -> [u8; 32] {
        token_sha256(self.0.as_ref().map_or("", Token::expose).as_bytes())
    }
}

/// What a viewer wants.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// A picture that is sampled with the viewer's own rights.
    Picture,
    /// The faults, the workload and the picture of a laboratory.
    Lab,
    /// The simulator and the experiments, which run on the server's machine for any user.
    Simulator,
}

/// Asks the nodes whether a viewer may do something, with a call that needs the same rights and no
/// quorum.
#[derive(Debug)]
pub(crate) struct Checks {
    server: Client,
    /// A connection to each node, so that a silent one delays nothing.
    nodes: Mutex<BTreeMap<String, Client>>,
    /// The hashes of the tokens that the last check has admitted, with their use. They keep their
    /// rights while no node answers, since they may have killed all of them.
    remembered: Mutex<VecDeque<([u8; 32], Use)>>,
}

impl Checks {
    pub(crate) fn new(server: Client) -> Self {
        Self { server, nodes: Mutex::default(), remembered: Mutex::default() }
    }

    pub(crate) async fn admit(&self, viewer: &Viewer, wanted: Use) -> Result<(), Failure> {
        if wanted == Use::Picture {
            // Without an answer the picture shows only that, and the nodes authorize each sample.
            let answer = self.ask(viewer, wanted, SHORT_LIMIT).await;
            return Ok(answer
                .filter(|result| result.as_ref().is_err_and(is_denial))
                .unwrap_or(Ok(()))?);
        }
        let own = (viewer.hash(), wanted);
        let anyone = Viewer::default().hash();
        // The right to the laboratory includes that to the simulator.
        let is_own = |&(hash, allowed): &([u8; 32], Use)| {
            (hash == own.0 || hash == anyone) && (allowed == wanted || allowed == Use::Lab)
        };
        let is_remembered = self.remembered.lock().expect(UNPOISONED).iter().any(is_own);
        let limit = if is_remembered { SHORT_LIMIT } else { LONG_LIMIT };
        let Some(answer) = self.ask(viewer, wanted, limit).await else {
            let why = "no node answers, so your rights are unknown; try again later";
            let unknown = Failure::new(StatusCode::SERVICE_UNAVAILABLE, why);
            return if is_remembered { Ok(()) } else { Err(unknown) };
        };
        let mut remembered = self.remembered.lock().expect(UNPOISONED);
        remembered.retain(|known| if answer.is_ok() { *known != own } else { !is_own(known) });
        if answer.is_ok() {
            remembered.push_front(own);
            remembered.truncate(REMEMBERED_MAX);
        }
        Ok(answer?)
    }

    /// Returns when the viewer is no longer admitted.
    pub(crate) async fn until_denied(&self, viewer: &Viewer, wanted: Use) {
        loop {
            sleep(RECHECK_INTERVAL).await;
            if self.admit(viewer, wanted).await.is_err() {
                return;
            }
        }
    }

    /// The first verdict of a node.
    async fn ask(
        &self,
        viewer: &Viewer,
        wanted: Use,
        limit: Duration,
    ) -> Option<Result<(), Error>> {
        let ask = |node: Client| {
            let client = viewer.client(&node).with_timeout(limit);
            async move {
                match wanted {
                    Use::Picture => client.cluster().observe(ObserveRequest {}).await.map(drop),
                    Use::Simulator => {
                        client.cluster().status(StatusRequest { local: true }).await.map(drop)
                    }
                    Use::Lab => client.lab().link_faults().await.map(drop),
                }
            }
        };
        let mut answers: FuturesUnordered<_> = self.nodes().into_iter().map(ask).collect();
        let mut unconfirmed = None;
        while let Some(answer) = answers.next().await {
            match answer {
                // The node would deny the call, but cannot confirm that with a leader.
                Err(error) if error.reason() == Some(Reason::NoQuorum) => unconfirmed = Some(error),
                Err(error) if !is_denial(&error) => {}
                verdict => return Some(verdict),
            }
        }
        unconfirmed.map(Err)
    }

    fn nodes(&self) -> Vec<Client> {
        let addresses = self.server.endpoints();
        let mut nodes = self.nodes.lock().expect(UNPOISONED);
        nodes.retain(|address, _| addresses.contains(address));
        for address in addresses {
            if !nodes.contains_key(&address)
                && let Ok(client) = self.server.at(&address)
            {
                nodes.insert(address, client);
            }
        }
        nodes.values().cloned().collect()
    }
}

const UNPOISONED: &str = "nothing panics with the lock";

fn is_denial(error: &Error) -> bool {
    matches!(error.code(), Code::Unauthenticated | Code::PermissionDenied)
}
