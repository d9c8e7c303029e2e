//! Runs a transaction that only reads on a view, with the code that applies one from the log.

use prost::Message as _;

use crate::{
    core::{
        Error, View, WriteBuffer, catch_refusal, command::Command as _, request_id::Requests,
        rows::head, settings::MachineConfig,
    },
    kv::txn::{only_reads, txn},
    machine::reports::Areas,
};
use quorate_proto::kv::v1::{TxnRequest, TxnResponse};

impl View {
    /// `kv.v1.KvService/Txn` for a request that [`only_reads`], with the same limits as in the log.
    ///
    /// # Errors
    /// If the store cannot be read, or the refusal of the request.
    ///
    /// # Panics
    /// If the request writes.
    pub fn txn(&self, request: &TxnRequest) -> Result<TxnResponse, Error> {
        assert!(only_reads(request), "a view does not change");
        request.check()?;
        let (config, reader) = (MachineConfig::default(), self.reader().as_ref());
        let (head, counters) = head::load(reader)?;
        let mut buffer =
            WriteBuffer::new(reader, &config, &Areas, (head, counters), Requests::default());
        let decision = catch_refusal(txn(&mut buffer, request))?;
        assert_eq!(buffer.weight, 0, "a transaction that only reads writes no row");
        let bytes = decision.as_ref().map_or(0, TxnResponse::encoded_len);
        Ok(buffer.budget.check(bytes).and(decision)?)
    }
}
