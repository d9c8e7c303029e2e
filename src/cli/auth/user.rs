//! `quorate user`: users, their roles, and the names in certificates that identify them.

use clap::{Args, Subcommand};

use crate::cli::{
    Error,
    auth::common::{about_user, joined, not_found},
    common::Prefix,
    context::Context,
    output::{Shown, Table, fields, optional, time},
};
use quorate_proto::{
    COMMON_NAME_PREFIX,
    auth::v1::{
        CreateUserRequest, DeleteUserRequest, ListUsersRequest, ListUsersResponse,
        UpdateUserRequest, User,
    },
};

/// `quorate user`.
#[derive(Debug, Subcommand)]
pub enum UserCommand {
    /// Create a user; then give it a token with `token create`, unless it has a certificate
    #[command(
        after_help = "Examples:\n  quorate user create shop/web --role shop/writer\n  quorate user create billing --role billing --uri spiffe://example.org/billing"
    )]
    Create {
        /// The user; a name such as shop/web belongs to the namespace shop
        name: String,
        /// What it gets.
        #[command(flatten)]
        added: Added,
    },
    /// Add and remove roles and names in certificates
    #[command(
        after_help = "Example:\n  quorate user update shop/web --role shop/reader --remove-role shop/writer"
    )]
    Update {
        /// The user
        name: String,
        /// What it gets.
        #[command(flatten)]
        added: Added,
        /// Remove this role; repeatable
        #[arg(long, value_name = "ROLE")]
        remove_role: Vec<String>,
        /// Remove this URI; repeatable
        #[arg(long, value_name = "URI", value_parser = parse_uri)]
        remove_uri: Vec<String>,
        /// Remove this DNS name; repeatable
        #[arg(long, value_name = "NAME", value_parser = parse_dns)]
        remove_dns: Vec<String>,
        /// Remove this common name; repeatable
        #[arg(long, value_name = "NAME", value_parser = parse_common_name)]
        remove_common_name: Vec<String>,
        /// Remove its password for etcd's API, which ends its logins
        #[arg(long)]
        remove_password: bool,
    },
    /// Delete a user with its tokens
    #[command(after_help = "Example:\n  quorate user delete shop/web")]
    Delete {
        /// The user
        name: String,
    },
    /// List the users that you manage
    #[command(after_help = "Example:\n  quorate user list --prefix shop/")]
    List(Prefix),
    /// Show a user with its roles and credentials
    #[command(after_help = "Example:\n  quorate user describe shop/web")]
    Describe {
        /// The user
        name: String,
    },
}

/// The roles and identities that a user gets.
#[derive(Debug, Args)]
pub struct Added {
    /// Add this role; repeatable
    #[arg(long)]
    role: Vec<String>,
    /// Accept client certificates with this URI, such as a SPIFFE id; repeatable
    #[arg(long, value_parser = parse_uri)]
    uri: Vec<String>,
    /// Accept client certificates with this DNS name; repeatable
    #[arg(long, value_name = "NAME", value_parser = parse_dns)]
    dns: Vec<String>,
    /// Accept client certificates with this common name; repeatable
    #[arg(long, value_name = "NAME", value_parser = parse_common_name)]
    common_name: Vec<String>,
}

fn parse_common_name(text: &str) -> Result<String, &'static str> {
    let name = text.strip_prefix(COMMON_NAME_PREFIX).unwrap_or(text);
    (!name.is_empty()).then(|| format!("{COMMON_NAME_PREFIX}{name}")).ok_or("it is empty")
}

fn parse_uri(text: &str) -> Result<String, &'static str> {
    let uri = text.contains(':').then(|| text.to_owned());
    uri.ok_or("it is not a URI such as spiffe://example.org/billing; for a DNS name use --dns")
}

fn parse_dns(text: &str) -> Result<String, &'static str> {
    let name = (!text.contains([':', '/'])).then(|| text.to_ascii_lowercase());
    name.ok_or("it is not a DNS name such as billing.example.org; for a URI use --uri")
}

impl UserCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let auth = context.client.auth();
        let show = context.show;
        match self {
            Self::Create { name, added: Added { role: roles, uri, dns, common_name } } => {
                let done = format!("created user {name}");
                let identities = [uri, dns, common_name].concat();
                let request = CreateUserRequest { name, roles, identities, ..Default::default() };
                show.answer(&auth.create_user(request).await?, |_| done.into())
            }
            Self::Update {
                name,
                added,
                remove_role,
                remove_uri,
                remove_dns,
                remove_common_name,
                remove_password,
            } => {
                let request = UpdateUserRequest {
                    name: name.clone(),
                    add_roles: added.role,
                    remove_roles: remove_role,
                    add_identities: [added.uri, added.dns, added.common_name].concat(),
                    remove_identities: [remove_uri, remove_dns, remove_common_name].concat(),
                    remove_password,
                    request_id: String::new(),
                };
                let answer =
                    auth.update_user(request).await.map_err(|why| about_user(&name, why))?;
                show.answer(&answer, |answer| table(answer.user.as_slice()))
            }
            Self::Delete { name } => {
                let done = format!("deleted user {name}");
                let request = DeleteUserRequest { name: name.clone(), ..Default::default() };
                let answer =
                    auth.delete_user(request).await.map_err(|why| about_user(&name, why))?;
                show.answer(&answer, |_| done.into())
            }
            Self::List(prefix) => {
                let users = list(context, &prefix.text()).await?;
                let answer = ListUsersResponse { users, ..Default::default() };
                show.answer(&answer, |answer| table(&answer.users))
            }
            Self::Describe { name } => show.answer(&find(context, &name).await?, description),
        }
    }
}

pub(super) async fn list(context: &Context, prefix: &str) -> Result<Vec<User>, Error> {
    let request = ListUsersRequest { prefix: prefix.into(), ..Default::default() };
    Ok(context.client.all_pages(request).await?.users)
}

pub(super) async fn find(context: &Context, name: &str) -> Result<User, Error> {
    let found = list(context, name).await?.into_iter().find(|user| user.name == name);
    found.ok_or_else(|| about_user(name, not_found("user", name)))
}

fn table(users: &[User]) -> Shown {
    Table::of(users)
        .column("USER", |user| optional(&user.name))
        .column("ROLES", |user| joined(&user.roles))
        .column("TOKENS", |user| user.tokens.len())
        .column("CERTIFICATES", |user| joined(&user.identities))
        .column("PASSWORD", |user| if user.has_password { "yes" } else { "no" })
        .into()
}

fn description(user: &User) -> Shown {
    let mut facts = vec![("user", user.name.clone())];
    facts.extend(user.roles.iter().map(|role| ("role", role.clone())));
    facts.extend(user.identities.iter().map(|identity| ("certificate", identity.clone())));
    facts.extend(user.has_password.then(|| ("password", "yes".to_owned())));
    for token in &user.tokens {
        let until = time(token.expire_time.as_ref());
        facts.push(("token", format!("{}, until {until}", token.token_id)));
    }
    fields(facts)
}
