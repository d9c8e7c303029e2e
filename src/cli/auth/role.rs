//! `quorate role`: named sets of grants.

use clap::{Args, Subcommand};

use crate::cli::{
    Error,
    auth::common::{Names, not_found},
    common::Prefix,
    context::Context,
    output::{Shown, Table, optional, say, text},
};
use quorate_client::{Auth, Reason};
use quorate_proto::auth::v1::{
    Access, CreateRoleRequest, DeleteRoleRequest, Grant, ListRolesRequest, ListRolesResponse, Role,
    UpdateRoleRequest,
};

/// `quorate role`.
#[derive(Debug, Subcommand)]
pub enum RoleCommand {
    /// Create a role without grants
    #[command(after_help = "Example:\n  quorate role create billing")]
    Create {
        /// The role
        name: String,
    },
    /// Add a grant to a role; creates the role if it does not exist
    #[command(
        after_help = "Examples:\n  quorate role grant billing read stream --prefix shop/order-\n  quorate role grant billing read,write key --prefix billing/\n  quorate role grant monitor read cluster status"
    )]
    Grant(GrantArgs),
    /// Remove a grant from a role; write it as it was granted
    #[command(after_help = "Example:\n  quorate role revoke billing write key --prefix billing/")]
    Revoke(GrantArgs),
    /// Delete a role that no user has
    #[command(after_help = "Example:\n  quorate role delete billing")]
    Delete {
        /// The role
        name: String,
    },
    /// List the roles that you manage
    #[command(after_help = "Example:\n  quorate role list --prefix shop/")]
    List(Prefix),
    /// Show the grants of a role
    #[command(after_help = "Example:\n  quorate role describe shop/writer")]
    Describe {
        /// The role
        name: String,
    },
}

/// Flags of `role grant` and `role revoke`.
#[derive(Debug, Args)]
pub struct GrantArgs {
    /// The role
    role: String,
    /// read, write, read,write or admin; write does not include read, admin includes both
    #[arg(value_parser = parse_accesses)]
    access: Accesses,
    #[command(flatten)]
    names: Names,
}

#[derive(Clone, Debug)]
struct Accesses(Vec<Access>);

fn parse_accesses(text: &str) -> Result<Accesses, &'static str> {
    let access = |word: &str| Access::ALL.into_iter().find(|access| access.word() == word);
    let all: Option<Vec<_>> = text.split(',').map(access).collect();
    all.map(Accesses).ok_or("use read, write, read,write or admin")
}

impl GrantArgs {
    fn grants(&self) -> Result<Vec<Grant>, Error> {
        self.access.0.iter().map(|access| self.names.grant(*access)).collect()
    }
}

impl RoleCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let auth = context.client.auth();
        let show = context.show;
        match self {
            Self::Create { name } => {
                let done = format!("created role {name}");
                let request = CreateRoleRequest { name, ..Default::default() };
                show.answer(&auth.create_role(request).await?, |_| done.into())
            }
            Self::Grant(args) => show.answer(&grant(&auth, &args).await?, description),
            Self::Revoke(args) => {
                let remove_grants = args.grants()?;
                let name = args.role;
                let request = UpdateRoleRequest { name, remove_grants, ..Default::default() };
                show.answer(&auth.update_role(request).await?.role.unwrap_or_default(), description)
            }
            Self::Delete { name } => {
                let done = format!("deleted role {name}");
                let request = DeleteRoleRequest { name, ..Default::default() };
                show.answer(&auth.delete_role(request).await?, |_| done.into())
            }
            Self::List(prefix) => {
                let roles = list(context, &prefix.text()).await?;
                show.answer(&ListRolesResponse { roles, ..Default::default() }, table)
            }
            Self::Describe { name } => {
                let found = list(context, &name).await?.into_iter().find(|role| role.name == name);
                show.answer(&found.ok_or_else(|| not_found("role", &name))?, description)
            }
        }
    }
}

async fn grant(auth: &Auth, args: &GrantArgs) -> Result<Role, Error> {
    let name = args.role.clone();
    let grants = args.grants()?;
    let request =
        UpdateRoleRequest { name: name.clone(), add_grants: grants.clone(), ..Default::default() };
    let role = match auth.update_role(request).await {
        Err(error) if error.reason() == Some(Reason::AuthObjectNotFound) => {
            let request = CreateRoleRequest { name, grants, ..Default::default() };
            let created = auth.create_role(request).await?;
            say(&format!("created role {}", args.role));
            created.role
        }
        updated => updated?.role,
    };
    Ok(role.unwrap_or_default())
}

async fn list(context: &Context, prefix: &str) -> Result<Vec<Role>, Error> {
    let request = ListRolesRequest { prefix: prefix.into(), ..Default::default() };
    Ok(context.client.all_pages(request).await?.roles)
}

fn table(answer: &ListRolesResponse) -> Shown {
    Table::of(&answer.roles)
        .column("ROLE", |role| optional(&role.name))
        .column("GRANTS", |role| role.grants.len())
        .into()
}

fn description(role: &Role) -> Shown {
    Table::of(&role.grants)
        .column("ACCESS", |grant| grant.access().word())
        .column("KIND", |grant| grant.kind().word())
        .column(
            "NAME",
            |grant| if grant.name.is_empty() { "\"\"".to_owned() } else { text(&grant.name) },
        )
        .column("MATCH", |grant| if grant.prefix { "prefix" } else { "exact" })
        .into()
}
