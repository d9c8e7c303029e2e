//! The parts of a node that has not started yet. Threads run them, or a single task in a simulation.

use std::sync::{Arc, mpsc::Receiver};

use crate::{
    repair::{Worker, WorkerJob},
    threads::{
        applier::Applier,
        driver::Driver,
        shared::{ApplierJob, NodeShared},
        wal_writer::WalJobs,
    },
};
use quorate_raft::ReadLog;
use quorate_storage::Wal;

/// What the threads of a node own.
pub(crate) struct Parts {
    pub(crate) driver: Driver,
    pub(crate) wal: Wal,
    pub(crate) wal_inputs: Receiver<WalJobs>,
    pub(crate) log_reads: Receiver<ReadLog>,
    pub(crate) applier: Applier,
    pub(crate) applier_jobs: Receiver<ApplierJob>,
    pub(crate) worker: Worker,
    pub(crate) worker_jobs: Receiver<WorkerJob>,
    pub(crate) shared: Arc<NodeShared>,
}
