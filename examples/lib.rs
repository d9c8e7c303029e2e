//! The gRPC services of the examples. `build.rs` generates their messages, clients and servers.
#![allow(missing_docs, clippy::all)]

pub mod counter {
    tonic::include_proto!("counter.v1");
}

pub mod greeter {
    tonic::include_proto!("greeter.v1");
}
