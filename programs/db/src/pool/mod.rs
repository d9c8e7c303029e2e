//! Pools of connections for URLs that mean what they mean to psql and to the MariaDB client.
//!
//! sqlx ignores unknown parameters, has one host, and adds the URL's CA to those of the system. It has no
//! hook for a socket or a verifier. So each pool connects to a private socket of this process, and a tunnel
//! behind it chooses the server and negotiates TLS. sqlx still authenticates, and sees no other socket.

mod libpq;
mod mysql;
mod postgres;
mod tls;
mod tunnel;
mod verify;

pub(crate) use mysql::mysql;
pub(crate) use postgres::postgres;
