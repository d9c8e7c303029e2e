//! `quorate auth`: the first administrator, the mode, and questions about permissions.

use clap::Subcommand;
use tonic::Code;

use crate::cli::{
    Error, Globals,
    auth::{
        common::{Names, about_user, joined, one_of},
        recover::recover,
        token::{self, Expiry},
    },
    common::refused,
    context::Context,
    output::{Shown, fields, say, time},
};
use quorate_client::Token;
use quorate_proto::auth::v1::{
    Access, CanRequest, InitRequest, Mode, SetModeRequest, StatusRequest, StatusResponse,
};

const MODES: [Mode; 3] = [Mode::Off, Mode::Observe, Mode::Enforce];

/// `quorate auth`.
#[derive(Debug, Subcommand)]
pub enum AuthCommand {
    /// Create the user `admin`, and print its first token; works once
    #[command(after_help = "Example:\n  quorate auth init > admin.token")]
    Init {
        /// The mode from then on
        #[arg(long, default_value = "off", value_parser = one_of(&MODES, Mode::word))]
        mode: Mode,
        /// The token's lifetime.
        #[command(flatten)]
        expiry: Expiry,
    },
    /// Set whether grants are enforced; `observe` only logs what would be denied
    #[command(after_help = "Examples:\n  quorate auth mode observe\n  quorate auth mode enforce")]
    Mode {
        /// The new mode
        #[arg(value_parser = one_of(&MODES, Mode::word))]
        mode: Mode,
    },
    /// Set whether a client certificate's common name identifies the user of that name, as in etcd
    #[command(after_help = "Example:\n  quorate auth common-names on")]
    CommonNames {
        /// With `on`, the CA of client certificates can name any user, also an administrator
        #[arg(value_parser = ["on", "off"])]
        state: String,
    },
    /// Show the mode, and the user of your credential
    #[command(
        visible_alias = "whoami",
        after_help = "Example:\n  quorate auth status --token-file web.token"
    )]
    Status {
        /// Read the local state of the node that answers, which may be stale
        #[arg(long)]
        stale: bool,
    },
    /// Show whether a user's grants allow an access, and which one does; exits with 71 if none does
    #[command(
        after_help = "Examples:\n  quorate auth can billing write key shop/x\n  quorate auth can - read stream --prefix shop/"
    )]
    Can {
        /// The user; - for yourself
        user: String,
        /// The access
        #[arg(value_parser = one_of(&Access::ALL, Access::word))]
        access: Access,
        /// The names.
        #[command(flatten)]
        names: Names,
    },
    /// On a node's machine: print a new token of an administrator, valid for one day
    #[command(
        after_help = "Example:\n  quorate auth recover --data-dir /var/lib/quorate > admin.token"
    )]
    Recover {
        /// The data directory of a node; the command waits until that node runs and has a quorum
        #[arg(long, value_name = "DIR")]
        data_dir: std::path::PathBuf,
    },
}

impl AuthCommand {
    /// Returns the exit code. Not every command needs the `context`.
    pub(crate) async fn run(
        self,
        globals: &Globals,
        context: impl FnOnce() -> Result<Context, Error>,
    ) -> Result<u8, Error> {
        match self {
            Self::Init { mode, expiry } => {
                init(&Context::without_token(globals)?, mode, &expiry).await?;
            }
            Self::Mode { mode } => {
                let context = context()?;
                let request = SetModeRequest { mode: mode.into(), ..Default::default() };
                let answer = context.client.auth().set_mode(request).await?;
                context.show.answer(&answer, |answer| {
                    format!("the mode is {}; it was {}", mode.word(), answer.previous().word())
                        .into()
                })?;
            }
            Self::CommonNames { state } => {
                let context = context()?;
                let common_names = Some(state == "on");
                let request = SetModeRequest { common_names, ..Default::default() };
                let answer = context.client.auth().set_mode(request).await?;
                context.show.answer(&answer, |_| format!("common names are {state}").into())?;
            }
            Self::Status { stale } => {
                let context = context()?;
                let answer = context.client.auth().status(StatusRequest { stale }).await?;
                context.show.answer(&answer, status)?;
            }
            Self::Can { user, access, names } => {
                let user = if user == "-" { String::new() } else { user };
                let request = CanRequest { user, wanted: Some(names.grant(access)?), stale: false };
                return can(&context()?, request).await;
            }
            Self::Recover { data_dir } => recover(&data_dir).await?,
        }
        Ok(0)
    }
}

async fn init(context: &Context, mode: Mode, expiry: &Expiry) -> Result<(), Error> {
    let token = Token::generate();
    let request =
        InitRequest { secret: Some(token.secret()), ttl: Some(expiry.ttl()?), mode: mode.into() };
    match context.client.auth().init(request).await {
        Ok(answer) => token::print(context, "admin", &token, &answer.token.unwrap_or_default())?,
        // This may be the only token of the only administrator.
        Err(error) if error.outcome_unknown() => {
            context.show.line(token.expose())?;
            let hint = "keep the printed token: `quorate auth status` shows whether it is valid";
            return Err(Error::from(error).hinting(hint));
        }
        Err(error) => return Err(error.into()),
    }
    if mode != Mode::Enforce {
        say("grants are not enforced yet: create users, then run `quorate auth mode enforce`");
    }
    Ok(())
}

async fn can(context: &Context, request: CanRequest) -> Result<u8, Error> {
    let wanted = request.wanted.clone().unwrap_or_default();
    let user = request.user.clone();
    let answer = match context.client.auth().can(request).await {
        Ok(answer) => answer,
        // Only the grant can be invalid here; a malformed name is not found.
        Err(error) if error.code() == Code::NotFound => return Err(about_user(&user, error)),
        Err(error) => return Err(error.into()),
    };
    let shown = context.show.answer(&answer, |answer| match &answer.grant {
        Some(grant) if answer.allowed => format!("yes: role {} has {grant}", answer.role).into(),
        _ if answer.allowed => "yes: several grants together cover it".to_owned().into(),
        _ => format!("no: no role has {wanted}").into(),
    });
    shown.or_else(Error::unless_closed)?;
    Ok(if answer.allowed { 0 } else { refused(Code::PermissionDenied) })
}

fn status(answer: &StatusResponse) -> Shown {
    let user = answer.user.clone().unwrap_or_default();
    let mut facts = vec![
        ("initialized", if answer.initialized { "yes" } else { "no" }.to_owned()),
        ("mode", answer.mode().word().to_owned()),
        ("user", user.name),
        ("roles", joined(&user.roles)),
        ("namespace", answer.namespace.clone()),
    ];
    facts.extend(answer.common_names.then(|| ("common names", "on".to_owned())));
    if let Some(jwt) = &answer.subject {
        facts.extend([
            ("issuer", jwt.issuer.clone()),
            ("subject", jwt.subject.clone()),
            ("expires", time(jwt.expire_time.as_ref())),
        ]);
    }
    fields(facts)
}
