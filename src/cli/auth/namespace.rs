//! `quorate namespace`: prefixes of names, with ready roles and quotas.

use clap::{Args, Subcommand};

use crate::cli::{
    Error,
    auth::common::not_found,
    common::Prefix,
    context::Context,
    output::{Shown, Table, optional, size},
};
use quorate_proto::auth::v1::{
    CreateNamespaceRequest, DeleteNamespaceRequest, ListNamespacesRequest, ListNamespacesResponse,
    Namespace, Quotas, UpdateNamespaceRequest,
};
use quorate_types::parse_bytes;

/// `quorate namespace`.
#[derive(Debug, Subcommand)]
pub enum NamespaceCommand {
    /// Create the prefix NAME/ with quotas and the roles NAME/reader, NAME/writer and NAME/admin
    #[command(
        after_help = "Examples:\n  quorate namespace create shop\n  quorate namespace create shop --bytes 10GiB --writes-per-second 5000\n\nBy default, a namespace has 1TiB and 100000 writes a second, of which 1GiB and 2000 are for all but events. It has 100000 keys and 1000 sessions."
    )]
    Create(QuotaArgs),
    /// Change the given quotas of a namespace
    #[command(after_help = "Example:\n  quorate namespace update shop --bytes 10GiB")]
    Update(QuotaArgs),
    /// Delete an empty namespace with its roles
    #[command(after_help = "Example:\n  quorate namespace delete shop")]
    Delete {
        /// The namespace
        name: String,
    },
    /// List namespaces with their usage and quotas
    #[command(after_help = "Example:\n  quorate namespace list")]
    List(Prefix),
    /// Show the usage and the quotas of one namespace
    #[command(after_help = "Example:\n  quorate namespace describe shop")]
    Describe {
        /// The namespace
        name: String,
    },
}

/// Flags of `namespace create` and `namespace update`.
#[derive(Debug, Args)]
pub struct QuotaArgs {
    /// The namespace, without the slash
    name: String,
    /// Most bytes of its keys, values, events, documents, locks and instances; 0 is unlimited
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    bytes: Option<u64>,
    /// Most keys; 0 is unlimited
    #[arg(long, value_name = "N")]
    keys: Option<u64>,
    /// Most sessions of its users; 0 is unlimited
    #[arg(long, value_name = "N")]
    sessions: Option<u64>,
    /// Most writes that each node accepts per second; 0 is unlimited
    #[arg(long, value_name = "N")]
    writes_per_second: Option<u64>,
    /// Most of its bytes that are not events; its default ends once --bytes is set; 0 is unlimited
    #[arg(long, value_name = "SIZE", value_parser = parse_bytes)]
    non_event_bytes: Option<u64>,
    /// Most of its writes that are not events; its default ends once --writes-per-second is set; 0 is unlimited
    #[arg(long, value_name = "N")]
    non_event_writes_per_second: Option<u64>,
}

impl QuotaArgs {
    fn split(self) -> (String, Option<Quotas>) {
        let quotas = Quotas {
            bytes: self.bytes,
            keys: self.keys,
            sessions: self.sessions,
            writes_per_second: self.writes_per_second,
            non_event_bytes: self.non_event_bytes,
            non_event_writes_per_second: self.non_event_writes_per_second,
        };
        (self.name, Some(quotas))
    }
}

impl NamespaceCommand {
    pub(crate) async fn run(self, context: &Context) -> Result<(), Error> {
        let auth = context.client.auth();
        let show = context.show;
        match self {
            Self::Create(args) => {
                let (name, quotas) = args.split();
                let done = format!(
                    "created namespace {name} with the roles {name}/reader, {name}/writer and \
                     {name}/admin"
                );
                let request = CreateNamespaceRequest { name, quotas, ..Default::default() };
                show.answer(&auth.create_namespace(request).await?, |_| done.into())
            }
            Self::Update(args) => {
                let (name, quotas) = args.split();
                let request = UpdateNamespaceRequest { name, quotas, ..Default::default() };
                let answer = auth.update_namespace(request).await?;
                show.answer(&answer, |answer| table(answer.namespace.as_slice()))
            }
            Self::Delete { name } => {
                let done = format!("deleted namespace {name}");
                let request = DeleteNamespaceRequest { name, ..Default::default() };
                show.answer(&auth.delete_namespace(request).await?, |_| done.into())
            }
            Self::Describe { name } => {
                let found = list(context, &name)
                    .await?
                    .into_iter()
                    .find(|namespace| namespace.name == name);
                let found = found.ok_or_else(|| not_found("namespace", &name))?;
                show.answer(&found, |found| table(std::slice::from_ref(found)))
            }
            Self::List(prefix) => {
                let namespaces = list(context, &prefix.text()).await?;
                let answer = ListNamespacesResponse { namespaces, ..Default::default() };
                show.answer(&answer, |answer| table(&answer.namespaces))
            }
        }
    }
}

async fn list(context: &Context, prefix: &str) -> Result<Vec<Namespace>, Error> {
    let request = ListNamespacesRequest { prefix: prefix.into(), ..Default::default() };
    Ok(context.client.all_pages(request).await?.namespaces)
}

fn table(namespaces: &[Namespace]) -> Shown {
    let mut table = Table::new(&["NAMESPACE", "BYTES", "KEYS", "SESSIONS", "WRITES/S"]);
    let count: fn(u64) -> String = |count| count.to_string();
    let limit = |most: u64, text: fn(u64) -> String| match most {
        0 => "unlimited".to_owned(),
        most => text(most),
    };
    for namespace in namespaces {
        let usage = namespace.usage.unwrap_or_default();
        let quotas = namespace.quotas.unwrap_or_default();
        let at_least = if namespace.counting { "at least " } else { "" };
        let full = if namespace.rejects_events { ", rejects appends" } else { "" };
        let bytes = format!("{at_least}{} of {}", size(usage.bytes), limit(quotas.bytes(), size));
        let non_event = size(usage.bytes.saturating_sub(usage.event_bytes));
        let bytes = match quotas.non_event_bytes() {
            0 => format!("{bytes}{full}"),
            most => format!("{bytes} (non-event: {non_event} of {}){full}", size(most)),
        };
        let writes = limit(quotas.writes_per_second(), count);
        let writes = match quotas.non_event_writes_per_second() {
            0 => writes,
            most => format!("{writes} (non-event: {most})"),
        };
        table.row([
            optional(&namespace.name).into(),
            bytes.into(),
            format!("{at_least}{} of {}", usage.keys, limit(quotas.keys(), count)).into(),
            format!("{} of {}", usage.sessions, limit(quotas.sessions(), count)).into(),
            writes.into(),
        ]);
    }
    table.into()
}
