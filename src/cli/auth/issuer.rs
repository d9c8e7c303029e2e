//! `quorate issuer`: the services whose JWTs the cluster accepts, and what their subjects and groups get.
//!
//! The cluster fetches keys in the background. So a command that changes an issuer waits for that,
//! within its time limit, and reports a wrong address or CA at once.

use clap::{Args, Subcommand};
use tokio::time::{Instant, sleep};

use crate::cli::{
    Error,
    auth::common::{joined, not_found},
    common::{Input, Prefix, parse_proto_duration},
    context::Context,
    output::{Shown, Table, counted, duration, fields, optional, printable, say},
};
use quorate_proto::auth::v1::{
    Binding, CreateIssuerRequest, DeleteBindingRequest, DeleteIssuerRequest, Issuer,
    ListBindingsRequest, ListIssuersRequest, ListIssuersResponse, Match, SetBindingRequest,
    UpdateIssuerRequest,
};
use quorate_types::Duration;

/// The most bytes that are read from a file with CAs or keys.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// How often the command asks whether the keys have arrived.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// `quorate issuer`.
#[derive(Debug, Subcommand)]
pub enum IssuerCommand {
    /// Accept the JWTs of an issuer; then give them roles with `issuer bind`
    #[command(
        after_help = "Example:\n  quorate issuer create company --url https://login.example.com --audience quorate"
    )]
    Create {
        /// Its name in this cluster
        name: String,
        /// The claim `iss` of its tokens, exactly
        #[arg(long)]
        url: String,
        /// Accept tokens with this claim `aud`; repeatable
        #[arg(long, required = true)]
        audience: Vec<String>,
        /// The claim that identifies a caller [default: sub]
        #[arg(long, value_name = "CLAIM")]
        subject_claim: Option<String>,
        /// What can be changed later.
        #[command(flatten)]
        settings: IssuerSettings,
    },
    /// Change an issuer, and fetch its keys again
    #[command(after_help = "Example:\n  quorate issuer update company --groups-claim roles")]
    Update {
        /// The issuer
        name: String,
        /// Accept only tokens with this claim `aud`; repeatable
        #[arg(long)]
        audience: Vec<String>,
        /// What changes.
        #[command(flatten)]
        settings: IssuerSettings,
    },
    /// Fetch the keys of an issuer now; fails if that fails
    #[command(after_help = "Example:\n  quorate issuer refresh company")]
    Refresh {
        /// The issuer
        name: String,
    },
    /// Delete an issuer with its bindings; the streams and waiting calls of its tokens end
    #[command(after_help = "Example:\n  quorate issuer delete company")]
    Delete {
        /// The issuer
        name: String,
    },
    /// List the issuers
    #[command(after_help = "Example:\n  quorate issuer list")]
    List(Prefix),
    /// Show an issuer with its keys
    #[command(after_help = "Example:\n  quorate issuer describe company")]
    Describe {
        /// The issuer
        name: String,
    },
    /// Give subjects or a group of an issuer roles, or those of a user; replaces what they had
    #[command(
        after_help = "Examples:\n  quorate issuer bind company --group shop-team --role shop/writer\n  quorate issuer bind kubernetes --subject system:serviceaccount:shop:web --user shop/web"
    )]
    Bind {
        /// The issuer
        issuer: String,
        /// Which of its tokens.
        #[command(flatten)]
        tokens: Tokens,
        /// They get this role; repeatable
        #[arg(long, required_unless_present = "user", conflicts_with = "user")]
        role: Vec<String>,
        /// They get the roles of this user
        #[arg(long)]
        user: Option<String>,
    },
    /// Delete a binding; the streams and waiting calls that needed it end
    #[command(after_help = "Example:\n  quorate issuer unbind company --group shop-team")]
    Unbind {
        /// The issuer
        issuer: String,
        /// Which of its tokens.
        #[command(flatten)]
        tokens: Tokens,
    },
    /// List the bindings of an issuer
    #[command(after_help = "Example:\n  quorate issuer bindings company")]
    Bindings {
        /// The issuer
        issuer: String,
    },
}

/// Where the keys of an issuer come from, and the claim with its groups.
#[derive(Debug, Args)]
pub struct IssuerSettings {
    /// The address of its keys; '' finds it through OpenID discovery, which is the default
    #[arg(long, value_name = "URL")]
    jwks_url: Option<String>,
    /// Its public keys (JWKS), if the nodes cannot reach it; - reads standard input
    #[arg(long, value_name = "FILE", conflicts_with = "jwks_url")]
    jwks_file: Option<Input>,
    /// The CAs of its addresses (PEM); - reads standard input [default: those of each node's system]
    #[arg(long, value_name = "FILE")]
    ca_file: Option<Input>,
    /// The claim with a caller's groups; dots lead into objects [default: groups]
    #[arg(long, value_name = "CLAIM")]
    groups_claim: Option<String>,
    /// How often its keys are fetched [default: 5m]
    #[arg(long, value_name = "DURATION", value_parser = parse_proto_duration)]
    refresh_interval: Option<prost_types::Duration>,
}

impl IssuerSettings {
    fn request(self, name: String, audiences: Vec<String>) -> Result<UpdateIssuerRequest, Error> {
        let read = |file: Input| match file.text(FILE_BYTES_MAX) {
            Ok(text) => Ok(text),
            Err(why) => Err(Error::failed(format!("cannot read {file}: {why}"))),
        };
        Ok(UpdateIssuerRequest {
            name,
            audiences,
            jwks_url: self.jwks_url,
            jwks: self.jwks_file.map(read).transpose()?.unwrap_or_default(),
            ca: self.ca_file.map(read).transpose()?,
            groups_claim: self.groups_claim.unwrap_or_default(),
            refresh_interval: self.refresh_interval,
            request_id: String::new(),
        })
    }
}

/// The tokens that a binding applies to.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
pub struct Tokens {
    /// The tokens with this subject
    #[arg(long)]
    subject: Option<String>,
    /// The tokens whose subject starts with this text, which ends with a separator such as :
    #[arg(long, value_name = "PREFIX")]
    subject_prefix: Option<String>,
    /// The tokens with this group
    #[arg(long)]
    group: Option<String>,
}

impl Tokens {
    fn of(self, issuer: String) -> Binding {
        let (kind, name) = match self {
            Self { subject: Some(name), .. } => (Match::Subject, name),
            Self { subject_prefix: Some(name), .. } => (Match::SubjectPrefix, name),
            Self { group, .. } => (Match::Group, group.expect("clap requires one of them")),
        };
        Binding { issuer, r#match: kind.into(), name, ..Default::default() }
    }
}

impl IssuerCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let auth = context.client.auth();
        let show = context.show;
        match self {
            Self::Create { name, url, audience, subject_claim, settings } => {
                let given = settings.request(name.clone(), audience)?;
                auth.create_issuer(creation(given, url, subject_claim)).await?;
                report(context, "created", &name).await
            }
            Self::Update { name, audience, settings } => {
                auth.update_issuer(settings.request(name.clone(), audience)?).await?;
                report(context, "updated", &name).await
            }
            Self::Refresh { name } => {
                let request = UpdateIssuerRequest { name: name.clone(), ..Default::default() };
                auth.update_issuer(request).await?;
                let issuer = refreshed(context, &name).await?;
                match problem(&issuer) {
                    Some((what, hint)) => Err(Error::with_hint(what, hint)),
                    None => show.answer(&issuer, |issuer| summary("refreshed", issuer)),
                }
            }
            Self::Delete { name } => {
                let done = format!("deleted issuer {name}");
                let request = DeleteIssuerRequest { name, ..Default::default() };
                show.answer(&auth.delete_issuer(request).await?, |_| done.into())
            }
            Self::List(prefix) => show.answer(&list(context, &prefix.text()).await?, table),
            Self::Describe { name } => show.answer(&find(context, &name).await?, description),
            Self::Bind { issuer, tokens, role: roles, user } => {
                let binding =
                    Binding { roles, user: user.unwrap_or_default(), ..tokens.of(issuer) };
                bind(context, binding).await
            }
            Self::Unbind { issuer, tokens } => {
                let binding = tokens.of(issuer);
                let done = format!("unbound {} {:?}", word(&binding), binding.name);
                let Binding { issuer, r#match, name, .. } = binding;
                let request = DeleteBindingRequest { issuer, r#match, name, ..Default::default() };
                show.answer(&auth.delete_binding(request).await?, |_| done.into())
            }
            Self::Bindings { issuer } => {
                let request = ListBindingsRequest { issuer, ..Default::default() };
                let answer = context.client.all_pages(request).await?;
                show.answer(&answer, |answer| bindings(&answer.bindings))
            }
        }
    }
}

/// Sets a binding, and reports what the earlier one gave and this one does not.
async fn bind(context: &Context, new: Binding) -> Result<(), Error> {
    let request = ListBindingsRequest { issuer: new.issuer.clone(), ..Default::default() };
    let earlier = match context.client.all_pages(request).await {
        Err(error) if error.is_outage() => return Err(error.into()),
        // The change itself explains a refusal better.
        listed => listed.unwrap_or_default().bindings,
    };
    let request = SetBindingRequest { binding: Some(new.clone()), ..Default::default() };
    let answer = context.client.auth().set_binding(request).await?;
    let is_same = |old: &Binding| old.r#match == new.r#match && old.name == new.name;
    if let Some(Binding { mut roles, user, .. }) = earlier.into_iter().find(is_same) {
        roles.retain(|role| !new.roles.contains(role));
        if !roles.is_empty() {
            say(&format!("replaced {}; repeat --role to keep a role", joined(&roles)));
        } else if !user.is_empty() && user != new.user {
            say(&format!("replaced the roles of user {user}"));
        }
    }
    if new.name.contains('*') {
        say("warning: `*` is no wildcard, and matches only itself; for many subjects use \
             --subject-prefix without it");
    }
    context.show.answer(&answer, |answer| bindings(answer.binding.as_slice()))
}

fn creation(given: UpdateIssuerRequest, url: String, claim: Option<String>) -> CreateIssuerRequest {
    CreateIssuerRequest {
        name: given.name,
        url,
        audiences: given.audiences,
        jwks_url: given.jwks_url.unwrap_or_default(),
        jwks: given.jwks,
        ca: given.ca.unwrap_or_default(),
        subject_claim: claim.unwrap_or_default(),
        groups_claim: given.groups_claim,
        refresh_interval: given.refresh_interval,
        request_id: String::new(),
    }
}

async fn list(context: &Context, prefix: &str) -> Result<ListIssuersResponse, Error> {
    let request = ListIssuersRequest { prefix: prefix.into(), ..Default::default() };
    Ok(context.client.all_pages(request).await?)
}

async fn find(context: &Context, name: &str) -> Result<Issuer, Error> {
    let found = list(context, name).await?.issuers.into_iter().find(|issuer| issuer.name == name);
    found.ok_or_else(|| not_found("issuer", name))
}

/// The issuer after the fetch that its change has started, or at the time limit.
async fn refreshed(context: &Context, name: &str) -> Result<Issuer, Error> {
    let deadline = Instant::now() + context.client.timeout();
    loop {
        let issuer = find(context, name).await?;
        if !issuer.refreshing || Instant::now() >= deadline {
            return Ok(issuer);
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Shows a changed issuer. Missing keys are only a warning, because the change has taken effect.
async fn report(context: &Context, verb: &str, name: &str) -> Result<(), Error> {
    let issuer = refreshed(context, name).await?;
    if let Some((what, hint)) = problem(&issuer) {
        say(&format!("warning: {what}\nhint: {hint}"));
    }
    context.show.answer(&issuer, |issuer| summary(verb, issuer))
}

/// Why the keys of an issuer may be outdated, and the next step.
fn problem(issuer: &Issuer) -> Option<(String, String)> {
    let Issuer { name, refresh_error, .. } = issuer;
    if issuer.refreshing {
        let hint = format!("`quorate issuer describe {name}` shows the result");
        return Some((format!("the keys of issuer {name} have not arrived yet"), hint));
    }
    let what = format!("cannot fetch the keys of issuer {name}: {}", printable(refresh_error));
    let hint = format!(
        "the cluster keeps trying; `quorate issuer update` changes --jwks-url and --ca-file. If \
         --url is wrong, run `quorate issuer delete {name}` and create it again"
    );
    (!refresh_error.is_empty()).then_some((what, hint))
}

fn summary(verb: &str, issuer: &Issuer) -> Shown {
    let keys = counted(issuer.keys.len() as u64, "key");
    format!("{verb} issuer {}; it has {keys}", issuer.name).into()
}

fn state(issuer: &Issuer) -> String {
    match issuer {
        Issuer { keys_given: true, .. } => "keys given".to_owned(),
        Issuer { refreshing: true, .. } => "fetching".to_owned(),
        Issuer { refresh_error, .. } if refresh_error.is_empty() => "ok".to_owned(),
        Issuer { refresh_error, .. } => format!("failed: {}", printable(refresh_error)),
    }
}

fn table(answer: &ListIssuersResponse) -> Shown {
    Table::of(&answer.issuers)
        .column("ISSUER", |issuer| optional(&issuer.name))
        .column("URL", |issuer| optional(&issuer.url))
        .column("AUDIENCES", |issuer| joined(&issuer.audiences))
        .column("KEYS", |issuer| issuer.keys.len())
        .column("STATE", state)
        .into()
}

fn description(issuer: &Issuer) -> Shown {
    let mut facts = vec![("issuer", issuer.name.clone()), ("url", issuer.url.clone())];
    facts.extend(issuer.audiences.iter().map(|audience| ("audience", audience.clone())));
    facts.extend([
        ("subject claim", issuer.subject_claim.clone()),
        ("groups claim", issuer.groups_claim.clone()),
        ("state", state(issuer)),
    ]);
    if !issuer.keys_given {
        let address = if issuer.jwks_url.is_empty() { "discovery" } else { &issuer.jwks_url };
        facts.extend([
            ("keys from", address.to_owned()),
            ("CAs", if issuer.ca.is_empty() { "the system's" } else { "its own" }.to_owned()),
            ("refresh interval", duration(issuer.refresh_interval.as_ref())),
        ]);
    }
    for key in &issuer.keys {
        facts.push(("key", format!("{} {}", key.key_type, printable(&key.key_id))));
    }
    fields(facts)
}

/// What a binding matches, as its flag is called.
fn word(binding: &Binding) -> &'static str {
    match binding.r#match() {
        Match::Subject => "subject",
        Match::SubjectPrefix => "subject-prefix",
        Match::Group => "group",
        Match::Unspecified => "unknown",
    }
}

fn bindings(bindings: &[Binding]) -> Shown {
    Table::of(bindings)
        .column("MATCH", |binding| word(binding).to_owned())
        .column("NAME", |binding| optional(&binding.name))
        .column("USER", |binding| optional(&binding.user))
        .column("ROLES", |binding| joined(&binding.roles))
        .into()
}
