//! `quorate elect`: campaign in an election, see who leads, and act as the leader with its token.

use clap::{ArgGroup, Args, builder::NonEmptyStringValueParser};

use crate::cli::{
    Error,
    lock::HoldArgs,
    output::{
        show::Shown,
        table::{Table, optional, printable, time},
    },
    program::context::Context,
};
use quorate_proto::{
    election::v1::{Leader, ObserveResponse, ProclaimRequest, ResignRequest},
    election_lock,
    lock::v1::AcquireRequest,
};

/// `quorate elect`.
#[derive(Debug, Args)]
#[command(
    group = ArgGroup::new("action").required(true).args(["command", "leader", "observe", "proclaim", "resign"]),
    override_usage = "quorate elect [OPTIONS] <NAME> [-- <CMD>...]",
    after_help = "Examples:\n  quorate elect scheduler --value 10.0.0.5:8080 --ttl 10s -- ./scheduler\n  quorate elect scheduler --observe\n  quorate elect scheduler --proclaim ready --fencing-token 42\n\nThe leader of NAME holds the lock election/NAME, and CMD runs as with `quorate lock acquire`: it\ngets QUORATE_LOCK_NAME and QUORATE_FENCING_TOKEN, and is stopped if the leadership is lost (exit\ncode 74). When CMD ends, the next candidate leads.\n\n`quorate lock describe election/NAME` lists the candidates."
)]
pub struct ElectArgs {
    /// The election's name
    #[arg(value_parser = NonEmptyStringValueParser::new())]
    name: String,
    /// What observers see while this candidate leads, such as its address
    #[arg(long, conflicts_with_all = ["leader", "observe", "proclaim", "resign"])]
    value: Option<String>,
    #[command(flatten)]
    hold: HoldArgs,
    /// Show the current leader
    #[arg(long)]
    leader: bool,
    /// Stream the current leader, then each change
    #[arg(long)]
    observe: bool,
    /// Change the leader's value
    #[arg(long, value_name = "VALUE", requires = "fencing_token")]
    proclaim: Option<String>,
    /// End the leadership
    #[arg(long, requires = "fencing_token")]
    resign: bool,
    /// The leader's token, for --proclaim and --resign
    #[arg(long, value_name = "N", conflicts_with_all = ["command", "leader", "observe"])]
    fencing_token: Option<u64>,
}

impl ElectArgs {
    /// Returns the exit code, which may be that of the user's command.
    pub(crate) async fn run(self, context: &Context) -> Result<u8, Error> {
        let elections = context.client.elections();
        let name = self.name;
        let fencing_token = self.fencing_token.unwrap_or(0);
        if self.leader {
            let answer = elections.leader(&name).await?;
            context.show.answer(&answer, |answer| leader_table(&name, answer.leader.as_ref()))?;
        } else if self.observe {
            let mut states = elections.observe(name);
            while let Some(state) = states.next().await? {
                context.show.message(&state, state_line)?;
            }
        } else if let Some(value) = self.proclaim {
            let request = ProclaimRequest { name, fencing_token, value, ..Default::default() };
            let answer = elections.proclaim(request).await?;
            context
                .show
                .answer(&answer, |done| format!("proclaimed, revision {}", done.revision).into())?;
        } else if self.resign {
            let request = ResignRequest { name, fencing_token, ..Default::default() };
            let answer = elections.resign(request).await?;
            context
                .show
                .answer(&answer, |done| format!("resigned, revision {}", done.revision).into())?;
        } else {
            let value = self.value.unwrap_or_default();
            let request =
                AcquireRequest { name: election_lock(&name), value, ..Default::default() };
            return self.hold.hold(context, request).await;
        }
        Ok(0)
    }
}

fn leader_table(name: &str, leader: Option<&Leader>) -> Shown {
    let Some(leader) = leader else { return format!("{} has no leader", printable(name)).into() };
    let mut table = Table::new(&["VALUE", "OWNER", "TOKEN", "SINCE"]);
    table.row([
        optional(&leader.value).into(),
        optional(&leader.owner).into(),
        leader.fencing_token.into(),
        time(leader.elect_time.as_ref()).into(),
    ]);
    table.into()
}

fn state_line(ObserveResponse { leader, revision }: &ObserveResponse) -> Shown {
    let Some(Leader { value, owner, fencing_token, .. }) = leader else {
        return format!("{revision}  NO LEADER").into();
    };
    format!("{revision}  LEADER  {}  {}  token {fencing_token}", optional(value), optional(owner))
        .into()
}
