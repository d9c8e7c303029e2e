//! `quorate session`: open, renew and close sessions, and see what is bound to them.

use clap::{Args, Subcommand};

use crate::cli::{
    Error,
    common::parse_duration,
    context::Context,
    lock::to_proto,
    output::{Shown, Table, duration, fields, lease_id, optional, text},
};
use quorate_proto::session::v1::{
    CloseSessionRequest, DescribeRequest, DescribeResponse, ListRequest, OpenSessionRequest,
    Session, session::Purpose,
};
use quorate_types::{Duration, SessionId};

/// `quorate session`.
#[derive(Debug, Subcommand)]
pub enum SessionCommand {
    /// Open a session, and print its id
    #[command(
        after_help = "Example:\n  id=$(quorate session open --ttl 10s)\n  quorate session keep $id &\n  quorate kv put workers/ada idle --session-id $id\n  quorate session close $id"
    )]
    Open {
        /// Time after the last renewal at which the session expires; 1s to 24h
        #[arg(long, default_value = "30s", value_name = "DURATION", value_parser = parse_duration)]
        ttl: Duration,
        /// Your name, shown to others as the owner
        #[arg(long = "as", value_name = "NAME")]
        owner: Option<String>,
    },
    /// Extend a session by its TTL
    #[command(after_help = "Example:\n  quorate session renew 15")]
    Renew(IdArgs),
    /// Renew a session until this command is stopped; exits with 74 if the session ends first
    #[command(
        after_help = "Example:\n  quorate session keep 15\n\nWhen this command is stopped, the session expires after its TTL."
    )]
    Keep(IdArgs),
    /// End a session, and release its locks, instances and keys
    #[command(after_help = "Example:\n  quorate session close 15")]
    Close(IdArgs),
    /// List the open sessions and leases with the number of locks, instances and keys that they hold
    #[command(after_help = "Example:\n  quorate session list")]
    List {
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Show one session or lease, its remaining time, and what is bound to it
    #[command(
        after_help = "Examples:\n  quorate session describe 15\n  quorate session describe 694d77aa9e38260f"
    )]
    Describe {
        #[command(flatten)]
        session: IdArgs,
        /// Read the local state of the node that answers, which may be stale and has no remaining time
        #[arg(long)]
        stale: bool,
    },
}

/// Identifies a session or a lease.
#[derive(Debug, Args)]
pub struct IdArgs {
    /// A session's id, or a lease's id in hexadecimal, as `session list` shows them
    id: String,
    /// ID is a lease's, although it looks like a decimal number
    #[arg(long)]
    lease: bool,
}

impl IdArgs {
    /// The session id and the lease id, of which one is 0.
    fn ids(&self) -> Result<(u64, i64), Error> {
        let Self { id, lease } = self;
        // etcdctl pads the hexadecimal id of a lease with zeros; a session's id is never padded.
        let is_lease = *lease || id.starts_with('0');
        if !is_lease && let Ok(session_id) = id.parse::<u64>() {
            return Ok((session_id, 0));
        }
        let wrong = |_| Error::Usage(format!("{id:?} is the id of neither a session nor a lease"));
        Ok((0, i64::from_str_radix(id, 16).map_err(wrong)?))
    }

    async fn session(&self, context: &Context) -> Result<SessionId, Error> {
        let (session_id, lease_id) = self.ids()?;
        if lease_id == 0 {
            return Ok(SessionId::new(session_id));
        }
        let request = DescribeRequest { lease_id, ..Default::default() };
        let lease = context.client.sessions().describe(request).await?.session;
        Ok(SessionId::new(lease.unwrap_or_default().session_id))
    }
}

impl SessionCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let sessions = context.client.sessions();
        let show = context.show;
        match self {
            Self::Open { ttl, owner } => {
                let ttl = Some(to_proto(ttl, "--ttl")?);
                let owner = owner.unwrap_or_default();
                let request = OpenSessionRequest { ttl, owner, ..Default::default() };
                show.answer(&sessions.open(request).await?, |opened| {
                    opened.session_id.to_string().into()
                })
            }
            Self::Renew(args) => {
                let answer = sessions.keep_alive(args.session(context).await?).await?;
                show.answer(&answer, |renewed| {
                    format!("renewed {} for {}", args.id, duration(renewed.ttl.as_ref())).into()
                })
            }
            Self::Keep(args) => {
                let guard = sessions.keep(args.session(context).await?).await?;
                let reason = guard.lost().await;
                Err(Error::LockLost(format!("session {} was lost: {reason}", args.id)))
            }
            Self::Close(args) => {
                let (session_id, lease_id) = args.ids()?;
                let request = CloseSessionRequest { session_id, lease_id, ..Default::default() };
                show.answer(&sessions.close(request).await?, |_| {
                    format!("closed {}", args.id).into()
                })
            }
            Self::List { stale } => list(context, stale).await,
            Self::Describe { session, stale } => {
                let (session_id, lease_id) = session.ids()?;
                let request =
                    DescribeRequest { session_id, lease_id, stale, with_time_left: !stale };
                show.answer(&sessions.describe(request).await?, description)
            }
        }
    }
}

async fn list(context: &Context, stale: bool) -> Result<(), Error> {
    let request = ListRequest { stale, ..Default::default() };
    let all = context.client.all_pages(request).await?;
    context.show.answer(&all, |all| sessions_table(&all.sessions).into())
}

fn sessions_table(sessions: &[Session]) -> Table {
    Table::of(sessions)
        .column("SESSION", |session| session.session_id)
        .column("OWNER", |session| optional(&session.owner))
        .column("OPENED FOR", purpose)
        .column("TTL", |session| duration(session.ttl.as_ref()))
        .column("LOCKS", |session| session.lock_count)
        .column("INSTANCES", |session| session.instance_count)
        .column("KEYS", |session| session.key_count)
        .column("WAITS", |session| session.wait_count)
        .into()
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

fn description(answer: &DescribeResponse) -> Shown {
    let session = answer.session.clone().unwrap_or_default();
    let mut facts = vec![
        ("session", session.session_id.to_string()),
        ("owner", session.owner.clone()),
        ("opened for", purpose(&session)),
        ("ttl", duration(session.ttl.as_ref())),
        ("time left", duration(answer.time_left.as_ref())),
    ];
    facts.extend(answer.locks.iter().map(|name| ("lock", name.clone())));
    facts.extend(
        answer
            .instances
            .iter()
            .map(|instance| ("instance", format!("{}/{}", instance.service, instance.instance_id))),
    );
    facts.extend(answer.keys.iter().map(|key| ("key", text(key))));
    facts.extend(answer.waits.iter().map(|name| ("waits for lock", name.clone())));
    fields(facts)
}
