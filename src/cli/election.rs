//! `quorate elect`, which runs a command as the leader, and `quorate election` for all other verbs.

use clap::{ArgGroup, Args, Subcommand, builder::NonEmptyStringValueParser};

use crate::cli::{
    Error,
    common::Prefix,
    context::Context,
    lock::{HoldArgs, held_locks},
    output::{Shown, Table, id, optional, printable, time},
};
use quorate_proto::{
    ELECTION_PREFIX,
    election::v1::{Leader, ObserveResponse, ProclaimRequest, ResignRequest},
    election_lock,
    lock::v1::{AcquireRequest, DescribeRequest, DescribeResponse, ListResponse},
};

/// `quorate elect`.
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("action").required(true).arg("command"),
    override_usage = "quorate elect [OPTIONS] <NAME> [-- <CMD>...]",
    after_help = "Example:\n  quorate elect scheduler --value 10.0.0.5:8080 --ttl 10s -- ./scheduler\n\nThe leader of NAME holds the lock election/NAME, and CMD runs as with `quorate lock acquire`: it\ngets QUORATE_LOCK_NAME and QUORATE_FENCING_TOKEN, and is stopped if the leadership is lost (exit\ncode 74). When CMD ends, the next candidate leads.\n\n`quorate election describe NAME` shows the leader and the candidates."
)]
pub struct ElectArgs {
    /// The election's name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// What observers see while this candidate leads, such as its address
    #[arg(long)]
    value: Option<String>,
    #[command(flatten)]
    hold: HoldArgs,
}

impl ElectArgs {
    /// Returns the exit code, which may be that of the user's command.
    pub(crate) async fn run(self, context: &Context) -> Result<u8, Error> {
        let value = self.value.unwrap_or_default();
        let request =
            AcquireRequest { name: election_lock(&self.name), value, ..Default::default() };
        self.hold.hold(context, request).await
    }
}

/// `quorate election`.
#[derive(Debug, Subcommand)]
pub enum ElectionCommand {
    /// List the elections with their leaders
    #[command(after_help = "Example:\n  quorate election list")]
    List {
        /// The elections to list.
        #[command(flatten)]
        prefix: Prefix,
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Show the leader and the other candidates
    #[command(after_help = "Example:\n  quorate election describe scheduler")]
    Describe {
        /// The election's name
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        name: String,
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Stream the current leader, then each change
    #[command(after_help = "Example:\n  quorate election watch scheduler")]
    Watch {
        /// The election's name
        name: String,
    },
    /// Change the leader's value
    #[command(
        after_help = "Example:\n  quorate election proclaim scheduler ready --fencing-token 42"
    )]
    Proclaim {
        /// The election's name
        name: String,
        /// What observers see from now on
        value: String,
        /// The leader's token
        #[arg(long, value_name = "N")]
        fencing_token: u64,
    },
    /// End a leadership; the next candidate leads
    #[command(after_help = "Example:\n  quorate election resign scheduler --fencing-token 42")]
    Resign {
        /// The election's name
        name: String,
        /// The leader's token
        #[arg(long, value_name = "N")]
        fencing_token: u64,
    },
}

impl ElectionCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let elections = context.client.elections();
        let show = context.show;
        match self {
            Self::List { prefix, stale } => {
                let all = held_locks(context, election_lock(&prefix.text()), stale).await?;
                show.answer(&all, elections_table)
            }
            Self::Describe { name, stale } => {
                let request =
                    DescribeRequest { name: election_lock(&name), stale, ..Default::default() };
                let answer = context.client.locks().describe(request).await?;
                show.answer(&answer, |answer| candidates_table(&name, answer))
            }
            Self::Watch { name } => {
                let mut states = elections.observe(name);
                while let Some(state) = states.next().await? {
                    show.message(&state, state_line)?;
                }
                Ok(())
            }
            Self::Proclaim { name, value, fencing_token } => {
                let request = ProclaimRequest { name, fencing_token, value, ..Default::default() };
                let answer = elections.proclaim(request).await?;
                show.answer(&answer, |done| {
                    format!("proclaimed, revision {}", done.revision).into()
                })
            }
            Self::Resign { name, fencing_token } => {
                let request = ResignRequest { name, fencing_token, ..Default::default() };
                let answer = elections.resign(request).await?;
                show.answer(&answer, |done| format!("resigned, revision {}", done.revision).into())
            }
        }
    }
}

fn elections_table(all: &ListResponse) -> Shown {
    let mut table = Table::new(&["ELECTION", "VALUE", "OWNER", "TOKEN", "WAITERS", "SINCE"]);
    for lock in &all.locks {
        let leader = lock.holder.clone().unwrap_or_default();
        table.row([
            printable(lock.name.strip_prefix(ELECTION_PREFIX).unwrap_or(&lock.name)).into(),
            optional(&leader.value).into(),
            optional(&leader.owner).into(),
            id(leader.fencing_token).into(),
            lock.waiter_count.into(),
            time(leader.acquire_time.as_ref()).into(),
        ]);
    }
    table.into()
}

fn candidates_table(name: &str, answer: &DescribeResponse) -> Shown {
    let lock = answer.lock.clone().unwrap_or_default();
    if lock.holder.is_none() && lock.delayed.is_empty() {
        return format!("{} has no leader", printable(name)).into();
    }
    let mut table = Table::new(&["PLACE", "VALUE", "OWNER", "TOKEN", "SINCE"]);
    let mut row = |place: String, value: &str, owner: &str, token: u64, since: String| {
        let cells = [place, optional(value), optional(owner), id(token), since];
        table.row(cells.map(Into::into));
    };
    if let Some(holder) = &lock.holder {
        let since = time(holder.acquire_time.as_ref());
        row("leader".to_owned(), &holder.value, &holder.owner, holder.fencing_token, since);
    }
    for delay in &lock.delayed {
        let until = format!("until {}", time(delay.end_time.as_ref()));
        row("lock delay".to_owned(), "", &delay.owner, delay.fencing_token, until);
    }
    for waiter in &lock.waiters {
        row(
            format!("waiter {}", waiter.position),
            "",
            &waiter.owner,
            0,
            time(waiter.enqueue_time.as_ref()),
        );
    }
    table.into()
}

fn state_line(ObserveResponse { leader, revision }: &ObserveResponse) -> Shown {
    let Some(Leader { value, owner, fencing_token, .. }) = leader else {
        return format!("{revision}  NO LEADER").into();
    };
    format!("{revision}  LEADER  {}  {}  token {fencing_token}", optional(value), optional(owner))
        .into()
}
