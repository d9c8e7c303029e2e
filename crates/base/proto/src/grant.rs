//! Grants as text, in the words of the command line: `write key shop/ --prefix`.

use core::fmt;

use prost::bytes::Bytes;

use crate::auth::v1::{Access, Grant, Kind, Mode};

impl Kind {
    /// All kinds that a grant can have.
    pub const ALL: [Self; 10] = [
        Self::Key,
        Self::Stream,
        Self::Group,
        Self::Lock,
        Self::Service,
        Self::Document,
        Self::Sql,
        Self::Cluster,
        Self::Resource,
        Self::Shards,
    ];

    /// The kind's word on the command line.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Unspecified => "unspecified",
            Self::Key => "key",
            Self::Stream => "stream",
            Self::Group => "group",
            Self::Lock => "lock",
            Self::Service => "service",
            Self::Document => "document",
            Self::Sql => "sql",
            Self::Cluster => "cluster",
            Self::Resource => "resource",
            Self::Shards => "shards",
        }
    }
}

impl Access {
    /// All accesses that a grant can allow.
    pub const ALL: [Self; 3] = [Self::Read, Self::Write, Self::Admin];

    /// The access's word on the command line.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Unspecified => "unspecified",
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        }
    }
}

impl Mode {
    /// The mode's word on the command line.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Unspecified | Self::Off => "off",
            Self::Observe => "observe",
            Self::Enforce => "enforce",
        }
    }
}

impl Grant {
    /// A grant on one name.
    #[must_use]
    pub fn exact(access: Access, kind: Kind, name: impl AsRef<[u8]>) -> Self {
        let name = Bytes::copy_from_slice(name.as_ref());
        Self { kind: kind.into(), access: access.into(), name, prefix: false }
    }

    /// A grant on all names with a prefix; the empty one covers the whole kind.
    #[must_use]
    pub fn on_prefix(access: Access, kind: Kind, prefix: impl AsRef<[u8]>) -> Self {
        Self { prefix: true, ..Self::exact(access, kind, prefix) }
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ", self.access().word(), self.kind().word())?;
        match core::str::from_utf8(&self.name) {
            Ok(name) => write!(f, "{name:?}")?,
            Err(_) => write!(f, "\"{}\"", self.name.escape_ascii())?,
        }
        f.write_str(if self.prefix { " --prefix" } else { "" })
    }
}
