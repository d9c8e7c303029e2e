//! The bottom layer, on which all areas build: the rows, the trait of commands, rights and timers.
//!
//! It knows no area. Its own parts are layered too: `access` is plain data, `rows` stores, and `tenant`
//! reads rights and counts usage in those rows.

pub(crate) mod access;
pub(crate) mod audit;
pub(crate) mod budget;
pub(crate) mod command;
pub(crate) mod duration;
pub(crate) mod error;
pub(crate) mod level;
pub(crate) mod limits;
pub(crate) mod policy;
pub(crate) mod request_id;
pub(crate) mod rows;
pub(crate) mod settings;
pub(crate) mod tenant;
pub(crate) mod timers;

// What most commands need.
pub(crate) use access::{
    names::Names,
    requirement::{Require, RequiredAccess, Requirement, Requires},
    rights::Rights,
};
pub(crate) use audit::Record;
pub(crate) use command::{CHECKED, Command, done};
pub(crate) use error::{Error, catch_refusal, invalid};
pub(crate) use policy::{
    Disk, Mention, NO_STREAMS, Policy, Precheck, PutKeys, QuotaCheck, Rate, Retry,
};
pub(crate) use rows::effect::{End, Keyspace};
pub(crate) use rows::{
    tables::{Fields, Key, Table, miscounted},
    view::View,
    write_buffer::{WriteBuffer, decode, text},
};
pub(crate) use timers::TimerKind;
