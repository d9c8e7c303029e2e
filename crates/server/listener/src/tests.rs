//! A protocol for the tests, with a native RPC of each kind. All are public, so they need no node.

use tonic::Status;

use crate::{
    protocol::Protocol,
    rows::{change, exempt, exempt_stream, read, renewal_stream, stream, wait},
    shape::NATIVE_PROTOS,
};
use quorate_api::{Class, Kind, Permission::Public};
use quorate_proto::status::from_refusal;

pub(crate) const RANGE: &str = "/quorate.kv.v1.KvService/Range";
pub(crate) const PUT: &str = "/quorate.kv.v1.KvService/Put";
pub(crate) const WATCH: &str = "/quorate.kv.v1.KvService/Watch";
pub(crate) const ACQUIRE: &str = "/quorate.lock.v1.LockService/Acquire";
pub(crate) const RENEW: &str = "/quorate.lock.v1.LockService/Renew";
pub(crate) const KEEP_ALIVE: &str = "/quorate.session.v1.SessionService/KeepAlive";
pub(crate) const CHECK: &str = "/grpc.health.v1.Health/Check";
pub(crate) const HEALTH_WATCH: &str = "/grpc.health.v1.Health/Watch";
pub(crate) const REFLECTION: &str = "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo";

pub(crate) static PROTOCOL: Protocol = Protocol {
    listen_flag: "--listen",
    operations: &[
        read(RANGE, Class::Keys, Public),
        change(PUT, Class::Keys, Public),
        stream(WATCH, Class::Keys, Public),
        wait(ACQUIRE, Class::Locks, Public),
        change(RENEW, Class::Sessions, Public),
        renewal_stream(KEEP_ALIVE, Class::Sessions, Public),
        exempt(CHECK, Public),
        exempt_stream(HEALTH_WATCH, Kind::HealthWatch, Public),
        exempt_stream(REFLECTION, Kind::Exempt, Public),
    ],
    protos: &NATIVE_PROTOS,
    credential: |_| None,
    has_passwords: false,
    status: from_refusal,
    unknown: |_| Status::unimplemented(""),
};
