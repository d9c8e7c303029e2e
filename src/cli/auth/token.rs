//! `quorate token`: generates tokens on this machine, and sends only their hashes to the cluster.

use clap::{Args, Subcommand};
use serde_json::json;

use crate::cli::{
    Error,
    auth::{
        common::{joined, not_found},
        user,
    },
    common::parse_duration,
    context::Context,
    output::{Table, fields, optional, say, time},
};
use quorate_client::Token;
use quorate_proto::auth::v1::{
    self as pb, CreateTokenRequest, ListUsersResponse, RevokeTokenRequest,
};
use quorate_types::Duration;

/// `quorate token`.
#[derive(Debug, Subcommand)]
pub enum TokenCommand {
    /// Create a token for a user, and print it; it cannot be shown again
    #[command(
        after_help = "Example:\n  quorate token create billing --expires 90d > billing.token"
    )]
    Create {
        /// The user
        user: String,
        /// A label for people
        #[arg(long, value_name = "TEXT")]
        label: Option<String>,
        /// Its lifetime.
        #[command(flatten)]
        expiry: Expiry,
    },
    /// List the ids of tokens, and when they expire
    #[command(after_help = "Example:\n  quorate token list billing")]
    List {
        /// Only those of this user
        user: Option<String>,
    },
    /// Show when a token expires, and the roles that it has
    #[command(after_help = "Example:\n  quorate token describe billing 7")]
    Describe {
        /// The user
        user: String,
        /// The token's id, as shown by `token list`
        #[arg(value_name = "ID")]
        token_id: u64,
    },
    /// Revoke a token; its open streams and waiting calls end
    #[command(after_help = "Example:\n  quorate token revoke billing 7")]
    Revoke {
        /// The user
        user: String,
        /// The token's id, as shown by `token list`
        #[arg(value_name = "ID")]
        token_id: u64,
    },
}

/// The lifetime of a new token.
#[derive(Debug, Args)]
pub struct Expiry {
    /// How long the token is valid, up to 3650d
    #[arg(long, value_name = "DURATION", default_value = "90d", value_parser = parse_duration)]
    expires: Duration,
}

impl Expiry {
    pub(super) fn ttl(&self) -> Result<prost_types::Duration, Error> {
        self.expires.try_into().map_err(|_| Error::Usage("--expires is too long".to_owned()))
    }
}

impl TokenCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let auth = context.client.auth();
        match self {
            Self::Create { user, label, expiry } => {
                let token = Token::generate();
                let request = CreateTokenRequest {
                    user: user.clone(),
                    secret: Some(token.secret()),
                    ttl: Some(expiry.ttl()?),
                    label: label.unwrap_or_default(),
                    request_id: String::new(),
                };
                let created = auth.create_token(request).await?.token.unwrap_or_default();
                print(context, &user, &token, &created)
            }
            Self::List { user: name } => {
                let users = match name {
                    Some(name) => vec![user::find(context, &name).await?],
                    None => user::list(context, "").await?,
                };
                let answer = ListUsersResponse { users, ..Default::default() };
                context.show.answer(&answer, |answer| table(&answer.users).into())
            }
            Self::Describe { user: name, token_id } => {
                let owner = user::find(context, &name).await?;
                let found = owner.tokens.iter().find(|token| token.token_id == token_id);
                let found = found.ok_or_else(|| not_found("token", &token_id.to_string()))?;
                context.show.answer(found, |token| {
                    fields([
                        ("user", name),
                        ("id", token_id.to_string()),
                        ("label", token.label.clone()),
                        ("expires", time(token.expire_time.as_ref())),
                        ("roles", joined(&owner.roles)),
                    ])
                })
            }
            Self::Revoke { user, token_id } => {
                let done = format!("revoked token {token_id} of user {user}");
                let request = RevokeTokenRequest { user, token_id, ..Default::default() };
                context.show.answer(&auth.revoke_token(request).await?, |_| done.into())
            }
        }
    }
}

/// Prints a new token: alone on standard output, or with its id as JSON.
pub(super) fn print(
    context: &Context,
    user: &str,
    token: &Token,
    created: &pb::Token,
) -> Result<(), Error> {
    let id = created.token_id;
    let expires = time(created.expire_time.as_ref());
    let json = json!({"token": token.expose(), "tokenId": id.to_string(), "expireTime": expires});
    if context.show.is_json() {
        return context.show.json(&json);
    }
    say(&format!("created token {id} of user {user}; it expires at {expires}"));
    context.show.line(token.expose())
}

fn table(users: &[pb::User]) -> Table {
    let mut table = Table::new(&["USER", "ID", "EXPIRES", "LABEL"]);
    for user in users {
        for token in &user.tokens {
            table.row([
                optional(&user.name).into(),
                token.token_id.into(),
                time(token.expire_time.as_ref()).into(),
                optional(&token.label).into(),
            ]);
        }
    }
    table
}
