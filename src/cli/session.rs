//! `quorate session`: inspect sessions and what is bound to them.

use clap::{Args, Subcommand};

use crate::cli::{
    Error,
    output::{
        show::Shown,
        table::{Table, duration, lease_id, optional, printable, text},
    },
    program::context::Context,
};
use quorate_proto::session::v1::{
    DescribeRequest, DescribeResponse, ListRequest, ListResponse, Session, session::Purpose,
};

/// `quorate session`.
#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// List the open sessions and leases with the number of locks, instances and keys that they hold
    #[command(after_help = "Example:\n  quorate session list")]
    List(ListArgs),
    /// Show one session and what is bound to it
    #[command(after_help = "Example:\n  quorate session describe 15")]
    Describe(DescribeArgs),
}

/// Flags of `session list`.
#[derive(Debug, Args)]
pub struct ListArgs {
    /// Read the local state of the node that answers, which may be stale
    #[arg(long)]
    stale: bool,
}

/// Flags of `session describe`.
#[derive(Debug, Args)]
pub struct DescribeArgs {
    /// The session's id, as shown by `lock list` and `session list`
    #[arg(value_name = "ID")]
    session_id: u64,
    /// Read the local state of the node that answers, which may be stale
    #[arg(long)]
    stale: bool,
}

impl SessionCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        match self {
            Self::List(args) => list(context, args).await,
            Self::Describe(args) => describe(context, args).await,
        }
    }
}

async fn list(context: &Context, args: ListArgs) -> Result<(), Error> {
    let mut request = ListRequest { stale: args.stale, ..Default::default() };
    let mut all = ListResponse::default();
    loop {
        let page = context.client.sessions().list(request.clone()).await?;
        all.sessions.extend(page.sessions);
        all.revision = page.revision;
        if page.next_page_token.is_empty() {
            break;
        }
        request.page_token = page.next_page_token;
    }
    context.show.answer(&all, |all| sessions_table(&all.sessions).into())
}

fn sessions_table(sessions: &[Session]) -> Table {
    let mut table = Table::new(&[
        "SESSION",
        "OWNER",
        "OPENED FOR",
        "TTL",
        "LOCKS",
        "INSTANCES",
        "KEYS",
        "WAITS",
    ]);
    for session in sessions {
        table.row([
            session.session_id.into(),
            optional(&session.owner).into(),
            purpose(session).into(),
            duration(session.ttl.as_ref()).into(),
            session.lock_count.into(),
            session.instance_count.into(),
            session.key_count.into(),
            session.wait_count.into(),
        ]);
    }
    table
}

/// What the session was opened for, in one word; a lease also with its id.
fn purpose(session: &Session) -> String {
    let word = match session.purpose() {
        Purpose::Unspecified => "-",
        Purpose::Client => "client",
        Purpose::Wait => "wait",
        Purpose::Lock => "lock",
        Purpose::Instance => "instance",
        Purpose::Lease => return format!("lease {}", lease_id(session.lease_id)),
    };
    word.to_owned()
}

async fn describe(context: &Context, args: DescribeArgs) -> Result<(), Error> {
    let request = DescribeRequest { session_id: args.session_id, stale: args.stale };
    let answer = context.client.sessions().describe(request).await?;
    context.show.answer(&answer, description)
}

fn description(answer: &DescribeResponse) -> Shown {
    let session = answer.session.clone().unwrap_or_default();
    let mut table = Table::new(&["FIELD", "VALUE"]);
    table.row(["session".into(), session.session_id.into()]);
    table.row(["owner".into(), optional(&session.owner).into()]);
    table.row(["opened for".into(), purpose(&session).into()]);
    table.row(["ttl".into(), duration(session.ttl.as_ref()).into()]);
    for name in &answer.locks {
        table.row(["lock".into(), printable(name).into()]);
    }
    for instance in &answer.instances {
        let name = format!("{}/{}", printable(&instance.service), printable(&instance.instance_id));
        table.row(["instance".into(), name.into()]);
    }
    for key in &answer.keys {
        table.row(["key".into(), text(key).into()]);
    }
    for name in &answer.waits {
        table.row(["waits for lock".into(), printable(name).into()]);
    }
    table.into()
}
