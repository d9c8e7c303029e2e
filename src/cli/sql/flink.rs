//! `quorate sql --to-flink`: prints a query as a script for Flink, and changes nothing in the cluster.

use clap::Args;

use crate::cli::{Error, context::Context, sql::shell::definitions};
use quorate_client::SqlResult;
use quorate_proto::{
    KAFKA_ADDRESS_KEY, NODE_SERVICE, discovery::v1::ResolveRequest, sql::v1::ObjectKind,
};
use quorate_sql::{Catalog, SqlError, Statement, StoredView, split};

/// The property of Kafka's clients that lists the brokers.
const SERVERS: &str = "bootstrap.servers";

/// The flags of the translation.
#[derive(Debug, Args)]
pub(super) struct FlinkArgs {
    /// Print a query or a materialized view as a script for Apache Flink instead of running it. Statements before it may
    /// define sources and views, which are not stored
    #[arg(long, conflicts_with = "show_late")]
    pub(super) to_flink: bool,
    /// A property of Flink's Kafka clients; can be repeated [default: bootstrap.servers with the
    /// Kafka addresses of the nodes]
    #[arg(long, value_name = "KEY=VALUE", requires = "to_flink")]
    kafka_property: Vec<String>,
}

impl FlinkArgs {
    pub(super) async fn print(&self, context: &Context, script: &str) -> Result<(), Error> {
        let mut options = Vec::new();
        for property in &self.kafka_property {
            let (key, value) = property.split_once('=').ok_or_else(|| {
                Error::Usage(format!("--kafka-property is {property:?}; expected KEY=VALUE"))
            })?;
            options.push((format!("properties.{key}"), value.to_owned()));
        }
        let mut catalog = read_catalog(context).await?;
        let servers = format!("properties.{SERVERS}");
        if options.iter().all(|(key, _)| *key != servers) {
            options.push((servers, addresses(context).await?));
        }
        let pieces = split(script);
        for (number, piece) in (1..).zip(&pieces) {
            let mut statement = catalog.statement(piece.text);
            // An unknown name may be a stream. Its inferred source is added, and planning is
            // repeated.
            while let Err(SqlError { missing: Some(name), .. }) = &statement
                && let Some(source) = inferred(context, name).await
            {
                catalog.insert(name, &source);
                statement = catalog.statement(piece.text);
            }
            let translated = match statement
                .map_err(|error| Error::Usage(format!("statement {number}, {error}")))?
            {
                Statement::Create { name, .. } => {
                    catalog.insert(&name, piece.text);
                    continue;
                }
                Statement::Set(_) => {
                    let message =
                        "--to-flink does not translate a STATEMENT SET; pass each INSERT alone";
                    return Err(Error::Usage(message.into()));
                }
                // Only definitions may come before the last statement.
                _ if number < pieces.len() => break,
                Statement::Select(query) => query.to_flink(None, &options),
                Statement::Insert { stream, query, .. } => {
                    let script = query.to_flink(Some(&stream), &options);
                    script.map(|script| {
                        if query.writes_upserts_on_flink() {
                            compaction(&stream) + &script
                        } else {
                            script
                        }
                    })
                }
                Statement::CreateMaterialized { name, query, .. } => {
                    let stream = unused_stream(context, &name).await;
                    let script = query.to_flink(Some(&stream), &options);
                    let reader = query.to_view_of_flink(&name, &stream);
                    script.map(|script| [compaction(&stream), switch(&reader), script].concat())
                }
                _ => break,
            };
            return context
                .show
                .line(&translated.map_err(|error| Error::failed(error.to_string()))?);
        }
        Err(Error::Usage(
            "--to-flink expects one SELECT, INSERT or CREATE MATERIALIZED VIEW, after any CREATE SOURCE and CREATE VIEW"
                .into(),
        ))
    }
}

/// The name for a view's upserts and their source. The stream of an earlier job would add its rows.
async fn unused_stream(context: &Context, view: &str) -> String {
    let mut name = format!("{view}-flink");
    for number in 2.. {
        if describe(context, &name).await.is_none() {
            break;
        }
        name = format!("{view}-flink-{number}");
    }
    name
}

/// The comment with the commands that prepare the stream of upserts, or the partitions of its topic.
fn compaction(stream: &str) -> String {
    format!(
        "-- Before you submit this script to Flink, run:\n\
         --   quorate events limits {stream} --compact\n\
         --   quorate events limits --prefix {stream}: --compact\n\n"
    )
}

/// The comment with the statements that let a view follow Flink's result.
fn switch(statements: &str) -> String {
    let lines = String::from_iter(statements.lines().map(|line| format!("--   {line}\n")));
    format!(
        "-- Once Flink has caught up, switch the view's readers to its result:\n--   quorate sql <<'END'\n{lines}--   END\n\n"
    )
}

/// The cluster's sources and views.
async fn read_catalog(context: &Context) -> Result<Catalog, Error> {
    let mut catalog = Catalog::default();
    for definition in definitions(&context.client).await? {
        if definition.kind() == ObjectKind::MaterializedView {
            let columns = definition.columns.into_iter().map(|of| (of.name, of.r#type)).collect();
            let key = (!definition.hidden_key).then_some(definition.key);
            let view = StoredView { id: definition.id, columns, key };
            catalog.insert_view(&definition.name, view);
        } else if definition.kind() != ObjectKind::Query {
            catalog.insert(&definition.name, &definition.sql);
        }
    }
    Ok(catalog)
}

async fn describe(context: &Context, name: &str) -> Option<SqlResult> {
    context.client.sql(format!("DESCRIBE `{}`", name.replace('`', "``"))).await.ok()
}

/// The CREATE SOURCE that the cluster infers for a stream.
async fn inferred(context: &Context, stream: &str) -> Option<String> {
    describe(context, stream).await?.text().map(str::to_owned)
}

/// The Kafka addresses of the nodes, with commas between them.
async fn addresses(context: &Context) -> Result<String, Error> {
    let request = ResolveRequest { service: NODE_SERVICE.into(), ..Default::default() };
    let nodes = context.client.discovery().resolve(request).await?.instances;
    let found: Vec<_> =
        nodes.into_iter().filter_map(|mut node| node.metadata.remove(KAFKA_ADDRESS_KEY)).collect();
    if found.is_empty() {
        let hint = format!(
            "start the nodes with --kafka-listen, or pass --kafka-property {SERVERS}=HOST:PORT"
        );
        return Err(Error::with_hint("no node has published a Kafka address", hint));
    }
    Ok(found.join(","))
}
