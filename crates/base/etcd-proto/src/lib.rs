//! etcd's v3 protocol: the messages and stubs that are generated from `proto/etcd`.
//!
//! The test `generated` of `quorate-proto` checks and renews this code too.

pub use quorate_proto::Codec;
use quorate_proto::{deep, erased};

macro_rules! package {
    ($package:ident) => {
        #[allow(missing_docs, unreachable_pub, clippy::all, clippy::pedantic)]
        pub mod $package {
            include!(concat!("../generated/", stringify!($package), ".rs"));
        }
    };
}

package!(authpb);
package!(etcdserverpb);
package!(mvccpb);
package!(v3electionpb);
package!(v3lockpb);

/// All encoded descriptors, for the JSON form.
pub const DESCRIPTORS: &[u8] = include_bytes!("../generated/descriptors.bin");
