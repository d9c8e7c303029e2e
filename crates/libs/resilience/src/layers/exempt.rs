//! Which calls bypass a limit. Health checks do by default: a server that rejects them because it
//! is busy is taken out of service, and its load moves to the others.

use std::sync::Arc;

use http::Request;
use tonic::body::Body;

/// The common prefix of the methods of gRPC's health service.
pub const HEALTH_PATH_PREFIX: &str = "/grpc.health.v1.Health/";

type Rule = Arc<dyn Fn(&Request<Body>) -> bool + Send + Sync>;

/// The calls that bypass a layer.
#[derive(Clone, Default)]
pub(super) struct Exempt {
    limits_health_checks: bool,
    rule: Option<Rule>,
}

impl Exempt {
    pub(super) fn with(
        self,
        rule: impl Fn(&Request<Body>) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self { rule: Some(Arc::new(rule)), ..self }
    }

    pub(super) fn without_health_checks(self) -> Self {
        Self { limits_health_checks: true, ..self }
    }

    pub(super) fn contains(&self, request: &Request<Body>) -> bool {
        (!self.limits_health_checks && request.uri().path().starts_with(HEALTH_PATH_PREFIX))
            || self.rule.as_ref().is_some_and(|rule| rule(request))
    }
}
