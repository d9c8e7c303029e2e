//! Exports requests as OpenTelemetry spans, in builds with the feature `otel`.
//!
//! A span is created after its request has ended, from times that were measured anyway, so
//! requests that are not sampled cost nothing extra. If the collector is too slow, spans are
//! dropped.

use crate::slow::FinishedRequest;
use quorate_metrics::Metrics;
use quorate_types::NodeId;

/// Why spans cannot be exported.
#[derive(Debug, thiserror::Error)]
pub enum SpansError {
    /// The program was built without the feature `otel`.
    #[error("node {0} was built without OpenTelemetry")]
    Unsupported(NodeId),
    /// The exporter rejects its settings, for this reason.
    #[error("{0}")]
    Exporter(String),
}

/// Exports spans. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Spans {
    #[cfg(feature = "otel")]
    exporter: Option<std::sync::Arc<otel::Exporter>>,
}

impl Spans {
    /// Exports the spans of a node to the collector at `endpoint`, unless that is empty. It need not
    /// be reachable. Must be called in a runtime.
    ///
    /// # Errors
    /// Why there can be no exporter, as in a build without the feature `otel`.
    pub fn open(endpoint: &str, node: NodeId) -> Result<Self, SpansError> {
        if endpoint.is_empty() {
            return Ok(Self::default());
        }
        #[cfg(feature = "otel")]
        return Ok(Self { exporter: Some(otel::Exporter::open(endpoint, node)?.into()) });
        #[cfg(not(feature = "otel"))]
        Err(SpansError::Unsupported(node))
    }

    /// Creates the spans of a completed request.
    pub(crate) fn export(&self, metrics: &Metrics, ended: &FinishedRequest<'_>) {
        #[cfg(feature = "otel")]
        if let Some(exporter) = &self.exporter {
            exporter.export(metrics, ended);
        }
        #[cfg(not(feature = "otel"))]
        let _ = (metrics, ended);
    }

    /// Exports the remaining spans, within two seconds.
    pub async fn close(&self) {
        #[cfg(feature = "otel")]
        if let Some(exporter) = self.exporter.clone() {
            // This fails only if the runtime has been shut down.
            let _ = tokio::task::spawn_blocking(move || exporter.close()).await;
        }
        #[cfg(not(feature = "otel"))]
        core::future::ready(()).await;
    }
}

#[cfg(feature = "otel")]
mod otel {
    use std::time::SystemTime;

    use opentelemetry::{
        Context, KeyValue,
        trace::{
            Span as _, SpanContext, SpanId, SpanKind, Status, TraceContextExt as _, TraceFlags,
            TraceId, TraceState, Tracer as _, TracerProvider as _,
        },
    };
    use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
    use opentelemetry_sdk::{
        Resource,
        trace::{SdkTracer, SdkTracerProvider},
    };
    use tonic::Code;

    use crate::slow::FinishedRequest;
    use quorate_metrics::Metrics;
    use quorate_proto::TraceParent;
    use quorate_types::{Duration, NodeId};

    /// The time limit for exporting the last spans.
    const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);

    /// The service name, unless `OTEL_SERVICE_NAME` is set.
    const SERVICE: &str = "quorate";

    /// Exports spans in batches from a separate thread.
    #[derive(Debug)]
    pub(super) struct Exporter {
        provider: SdkTracerProvider,
        tracer: SdkTracer,
    }

    impl Exporter {
        pub(super) fn open(endpoint: &str, node: NodeId) -> Result<Self, super::SpansError> {
            let exporter = SpanExporter::builder().with_tonic().with_endpoint(endpoint).build();
            let exporter =
                exporter.map_err(|error| super::SpansError::Exporter(error.to_string()))?;
            let mut resource = Resource::builder()
                .with_attribute(KeyValue::new("service.version", env!("CARGO_PKG_VERSION")))
                .with_attribute(KeyValue::new("service.instance.id", node.to_string()));
            if std::env::var_os("OTEL_SERVICE_NAME").is_none() {
                resource = resource.with_service_name(SERVICE);
            }
            let provider = SdkTracerProvider::builder()
                .with_batch_exporter(exporter)
                .with_resource(resource.build())
                .build();
            let tracer = provider.tracer(SERVICE);
            Ok(Self { provider, tracer })
        }

        pub(super) fn export(&self, metrics: &Metrics, ended: &FinishedRequest<'_>) {
            #[expect(clippy::disallowed_methods, reason = "spans carry the wall clock's time")]
            let end = SystemTime::now();
            let start = end - ended.total;
            let parent = ended.parent.map_or_else(Context::new, remote);
            let service = ended.method.service();
            let method = ended.method.method();
            let mut span = self
                .tracer
                .span_builder(format!("{service}/{method}"))
                .with_kind(SpanKind::Server)
                .with_start_time(start)
                .start_with_context(&self.tracer, &parent);
            if !span.is_recording() {
                return;
            }
            span.set_attribute(KeyValue::new("rpc.system", "grpc"));
            span.set_attribute(KeyValue::new("rpc.service", service.to_owned()));
            span.set_attribute(KeyValue::new("rpc.method", method.to_owned()));
            span.set_attribute(KeyValue::new("rpc.grpc.status_code", ended.code as i64));
            if !ended.trace.subject.is_empty() {
                let about = ended.trace.subject.to_text();
                span.set_attribute(KeyValue::new("quorate.about", about));
            }
            if is_server_error(ended.code) {
                span.set_status(Status::error(ended.code.to_string()));
            }
            let within = Context::new().with_remote_span_context(span.span_context().clone());
            for (name, from, length) in ended.stages(metrics) {
                let from = start + from;
                let mut builder = self.tracer.span_builder(name).with_start_time(from);
                if name == "leader" {
                    let leader = i64::try_from(ended.trace.forwarded_to).unwrap_or(i64::MAX);
                    builder = builder.with_attributes([KeyValue::new("quorate.leader_id", leader)]);
                }
                let mut stage = builder.start_with_context(&self.tracer, &within);
                stage.end_with_timestamp(from + length);
            }
            span.end_with_timestamp(end);
        }

        pub(super) fn close(&self) {
            if let Err(error) = self.provider.shutdown_with_timeout(CLOSE_TIMEOUT) {
                tracing::warn!(%error, "exporting the last spans failed");
            }
        }
    }

    fn remote(parent: TraceParent) -> Context {
        let flags = if parent.sampled { TraceFlags::SAMPLED } else { TraceFlags::default() };
        Context::new().with_remote_span_context(SpanContext::new(
            TraceId::from_bytes(parent.trace_id.to_be_bytes()),
            SpanId::from_bytes(parent.parent_id.to_be_bytes()),
            flags,
            true,
            TraceState::default(),
        ))
    }

    /// The codes that OpenTelemetry counts as server errors.
    const fn is_server_error(code: Code) -> bool {
        matches!(
            code,
            Code::Unknown
                | Code::DeadlineExceeded
                | Code::Unimplemented
                | Code::Internal
                | Code::Unavailable
                | Code::DataLoss
        )
    }
}
