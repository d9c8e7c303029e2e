//! What all layers have in common: the service that wraps an inner one, and its tower traits.

use std::{mem, sync::Arc};

use http::Request;
use tonic::body::Body;

/// Returns the class of a call; 0 is the most important.
pub(super) type Classes = Arc<dyn Fn(&Request<Body>) -> u8 + Send + Sync>;

/// Takes the service that is ready, and leaves a clone in its place.
pub(super) fn take_ready<S: Clone>(inner: &mut S) -> S {
    let clone = inner.clone();
    mem::replace(inner, clone)
}

/// Declares the service that a layer makes. It holds a clone of the layer, as the type after `as`.
#[cfg(feature = "all-layers")]
macro_rules! layer {
    ($(#[$doc:meta])+ $service:ident from $layer:ty) => {
        layer!($(#[$doc])+ $service from $layer as $layer);
    };
    ($(#[$doc:meta])+ $service:ident from $layer:ty as $held:ty) => {
        $(#[$doc])+
        #[derive(Clone, Debug)]
        pub struct $service<S> {
            inner: S,
            layer: $held,
        }

        impl<S> tower::Layer<S> for $layer {
            type Service = $service<S>;

            fn layer(&self, inner: S) -> $service<S> {
                $service { inner, layer: self.clone().into() }
            }
        }
    };
}

/// Implements `Service` with the given error type and `call`. It is ready when its `inner: S` is.
macro_rules! service {
    ($service:ty, $error:ty, $call:item) => {
        impl<S> tower::Service<http::Request<Body>> for $service
        where
            S: tower::Service<http::Request<Body>, Response = http::Response<Body>>,
            S: Clone + Send + 'static,
            S::Error: Into<$crate::layers::BoxError> + Send,
            S::Future: Send,
        {
            type Response = http::Response<Body>;
            type Error = $error;
            type Future = $crate::layers::BoxFuture<Result<http::Response<Body>, $error>>;

            fn poll_ready(
                &mut self,
                context: &mut std::task::Context<'_>,
            ) -> std::task::Poll<Result<(), $error>> {
                self.inner.poll_ready(context).map_err(Into::<$error>::into)
            }

            $call
        }
    };
}
