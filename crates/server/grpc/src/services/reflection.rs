//! Server reflection for tools such as grpcurl: v1, and v1alpha for older tools. Each version also
//! lists the other. The decoded descriptors take megabytes, so they are built by the first call.

use std::sync::{Arc, LazyLock};

use axum::extract::Request;
use tonic::service::Routes;
use tonic_reflection::{
    pb::{v1, v1alpha},
    server::Builder,
};
use tower::{ServiceExt as _, service_fn};

use quorate_proto::DESCRIPTORS;

/// The names of the reflection service.
pub(crate) const VERSIONS: [&str; 2] =
    ["grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection"];

/// Adds both versions of the reflection service. They list `services`, health and themselves.
pub fn add(routes: Routes, services: &[&'static str]) -> Routes {
    let services = services.to_vec();
    let built = Arc::new(LazyLock::new(move || build(&services).into_axum_router()));
    let service = service_fn(move |request: Request| (**built).clone().oneshot(request));
    let mut router = routes.into_axum_router();
    for name in VERSIONS {
        router = router.route_service(&format!("/{name}/{{*rest}}"), service.clone());
    }
    router.into()
}

fn build(services: &[&str]) -> Routes {
    const WHOLE: &str = "the descriptors of our own protos are whole";
    let builder = || {
        let builder = Builder::configure()
            .include_reflection_service(false)
            .register_encoded_file_descriptor_set(DESCRIPTORS)
            .register_encoded_file_descriptor_set(quorate_health::pb::DESCRIPTORS)
            // The messages in status details, so that tools can print them.
            .register_encoded_file_descriptor_set(tonic_types::pb::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(v1::FILE_DESCRIPTOR_SET)
            .register_encoded_file_descriptor_set(v1alpha::FILE_DESCRIPTOR_SET);
        services
            .iter()
            .chain(&["grpc.health.v1.Health"])
            .chain(&VERSIONS)
            .fold(builder, |builder, name| builder.with_service_name(*name))
    };
    Routes::default()
        .add_service(builder().build_v1().expect(WHOLE))
        .add_service(builder().build_v1alpha().expect(WHOLE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reflection_is_built_from_our_descriptors() {
        let _ = build(&["quorate.kv.v1.KvService"]);
    }
}
