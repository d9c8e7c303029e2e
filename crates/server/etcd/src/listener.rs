//! Assembles the services, and serves gRPC and the JSON gateway on one listener.

use std::{future::ready, sync::Arc};

use http::{Method, Request, Version, header::CONTENT_TYPE};
use tonic::body::Body;

use crate::{
    gateway::{self, Fact},
    protocol::{Calls, ETCD},
    translator::{Translator, WatchOptions},
};
use quorate_api::Api;
use quorate_etcd_proto::{
    etcdserverpb::{
        auth_server::AuthServer, cluster_server::ClusterServer, kv_server::KvServer,
        lease_server::LeaseServer, maintenance_server::MaintenanceServer,
        watch_server::WatchServer,
    },
    v3electionpb::election_server::ElectionServer,
    v3lockpb::lock_server::LockServer,
};
use quorate_health::Health;
use quorate_listener::{Handler, Reporters, Requests, ResponseFuture, Services};
use quorate_net::Caller;

/// What the front end needs beside the request layer.
#[derive(Debug)]
pub struct Options {
    /// Handles `grpc.health.v1` and the health pages.
    pub health: Health,
    /// The timers of watches.
    pub watches: WatchOptions,
    /// Whether the members use TLS with each other, for the scheme of their URLs.
    pub has_peer_tls: bool,
}

/// etcd's services on a node.
#[derive(Debug)]
pub struct Frontend {
    calls: Calls,
    health: Health,
    scrapes: gateway::Scrapes,
}

impl Frontend {
    /// All services over a request layer.
    #[must_use]
    pub fn new(api: Arc<Api>, reporters: Arc<Reporters>, options: Options) -> Self {
        let Options { health, watches, has_peer_tls } = options;
        let translator = Translator { api: Arc::clone(&api), watches, has_peer_tls };
        let requests =
            Requests::new(&ETCD, &api, services(&translator).with(health.grpc()), reporters);
        let scrapes = gateway::Scrapes::new(Arc::clone(&api));
        Self { calls: Calls { api, requests }, health, scrapes }
    }

    fn holds(&self, fact: Fact) -> bool {
        match fact {
            Fact::KnowsLeader => self.calls.api.knows_leader(),
            Fact::IsVoter => self.calls.api.is_voter(),
            Fact::IsIntact => self.calls.api.is_intact(),
        }
    }
}

impl Handler for Frontend {
    fn has_http1(&self) -> bool {
        true
    }

    fn call(&self, connection: Caller, request: Request<Body>) -> ResponseFuture {
        let content_type = request.headers().get(CONTENT_TYPE);
        if request.version() == Version::HTTP_2
            && content_type.is_some_and(|header| header.as_bytes().starts_with(b"application/grpc"))
        {
            return self.calls.call(connection, request);
        }
        if request.method() == Method::GET && request.uri().path() == "/metrics" {
            return self.scrapes.call(&connection, &request);
        }
        match gateway::page(&request, &self.health, |fact| self.holds(fact)) {
            Some(page) => Box::pin(ready(Ok(page))),
            None => gateway::call(&self.calls, connection, request),
        }
    }
}

fn services(translator: &Translator) -> Services {
    macro_rules! server {
        ($server:ident) => {
            $server::new(translator.clone())
                .max_decoding_message_size(translator.api.admission().message_bytes_max())
                .max_encoding_message_size(usize::MAX)
        };
    }
    Services::default()
        .with(server!(KvServer))
        .with(server!(WatchServer))
        .with(server!(LeaseServer))
        .with(server!(LockServer))
        .with(server!(ElectionServer))
        .with(server!(ClusterServer))
        .with(server!(MaintenanceServer))
        .with(server!(AuthServer))
}
