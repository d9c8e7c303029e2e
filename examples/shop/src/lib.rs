//! A shop with orders in PostgreSQL, stock in MariaDB, and events and keys in Quorate.
//!
//! [`orders`] and [`shipping`] are the application, and the part to copy. [`servers`] and [`rig`]
//! run it under faults and check the books.

pub mod orders;
pub mod rig;
pub mod servers;
pub mod shipping;

/// Any failure.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// A value, or any failure.
pub type Result<T> = std::result::Result<T, Error>;
