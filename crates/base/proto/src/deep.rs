//! prost for the messages of transactions, which may nest deeper than its limit of 100 messages.
//!
//! etcd accepts 129 transactions inside each other. The generated code of these messages calls this module
//! in place of prost. Each of their lists begins prost's count again, and counts for a limit of its own.

pub use prost::*;

/// As in prost.
pub mod encoding {
    pub use prost::encoding::*;

    /// As in prost.
    pub mod message {
        use std::cell::Cell;

        pub use prost::encoding::message::*;
        use prost::{
            DecodeError, Message,
            bytes::Buf,
            encoding::{DecodeContext, WireType},
        };

        /// The levels that prost does not count. Its own limit then bounds every recursion over a message.
        const LEVELS_MAX: u32 = 132;

        thread_local! {
            static LEVELS: Cell<u32> = const { Cell::new(0) };
        }

        /// Decodes the next element of a list.
        ///
        /// # Errors
        /// If it is malformed, or nested too deeply.
        pub fn merge_repeated<M: Message + Default>(
            wire_type: WireType,
            list: &mut Vec<M>,
            data: &mut impl Buf,
            outer: DecodeContext,
        ) -> Result<(), DecodeError> {
            let levels = LEVELS.get();
            // Beyond the limit, prost counts on until it refuses.
            let context = if levels < LEVELS_MAX { DecodeContext::default() } else { outer };
            LEVELS.set(levels + 1);
            let merged = prost::encoding::message::merge_repeated(wire_type, list, data, context);
            LEVELS.set(levels);
            merged
        }
    }
}
