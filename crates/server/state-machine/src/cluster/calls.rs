//! Records in the audit log the administrative calls that change no rows.

use crate::core::{
    Command, Error, Policy, Record, Require, Requirement, WriteBuffer,
    access::requirement::cluster as cluster_names, done, invalid,
};
use quorate_proto::{
    auth::v1::Kind,
    command::v1::{
        Done, Origin, Outcome, RecordCall, Refusal, outcome::Result as Answer, record_call::Call,
    },
};

/// The only effect of this command is its audit event.
impl Command for RecordCall {
    fn policy(&self) -> Policy<'_> {
        Policy::housekeeping()
    }

    fn grants<'a>(&'a self, require: Require<'_, 'a>) {
        require(match self.call {
            Some(Call::TransferLeadership(_)) => {
                Requirement::write(Kind::Cluster, cluster_names::LEADERSHIP)
            }
            Some(Call::SaveSnapshot(_) | Call::AcceptClockJump(_) | Call::FollowLog(_)) | None => {
                Requirement::ADMINISTRATOR
            }
        });
    }

    fn audit(&self, _: &WriteBuffer<'_>, _: &Answer) -> Vec<Record> {
        match &self.call {
            Some(Call::TransferLeadership(transfer)) => {
                vec![Record::new("TransferLeadership", transfer.target_id, "")]
            }
            Some(Call::AcceptClockJump(_)) => vec![Record::new("AcceptClockJump", "", "")],
            Some(Call::FollowLog(follow)) => vec![Record::new("FollowLog", follow.after_index, "")],
            Some(Call::SaveSnapshot(_)) | None => vec![Record::new("SaveSnapshot", "", "")],
        }
    }

    fn check(&self) -> Result<(), Refusal> {
        self.call.as_ref().map(drop).ok_or_else(|| invalid("`call` is missing"))
    }

    fn apply(&self, _: &mut WriteBuffer<'_>, _: &Origin) -> Result<Option<Outcome>, Error> {
        done(Done {})
    }
}
