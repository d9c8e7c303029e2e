//! `quorate config`: configuration documents, and the settings of a node.

mod write;

use clap::{Args, Subcommand};
use similar::TextDiff;

use crate::cli::{
    Error,
    common::{Input, NameOrPrefix, Prefix},
    context::Context,
    output::{Markers, Shown, Table, fields, id, optional, printable, say, time},
};
use quorate_proto::config::v1::{
    DeleteRequest, Document, DocumentEvent, Format, GetRequest, HistoryRequest, ListRequest,
    PublishRequest, RollbackRequest, WatchRequest,
};
use quorate_types::Duration;

/// In a request, this version selects the newest one.
const NEWEST_VERSION: u64 = 0;

/// The largest file that is read, in bytes: the limit for a document.
const FILE_BYTES_MAX: u64 = 512 << 10;

/// After this time, a diff is no longer made as short as possible.
const DIFF_TIME_MAX: Duration = Duration::from_secs(2);

/// `quorate config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Publish a file as the next version of a document
    #[command(
        after_help = "Examples:\n  quorate config publish shop shop.toml --schema shop.schema.json\n  quorate config publish shop shop.toml --expect 1 -m 'more workers'"
    )]
    Publish(PublishArgs),
    /// Print a document as it was published
    #[command(after_help = "Example:\n  quorate config get shop --version 2 > shop.toml")]
    Get {
        /// The document
        name: String,
        /// The version [default: the newest]
        #[arg(long, value_name = "N")]
        version: Option<u64>,
        /// Print its schema instead of its content
        #[arg(long = "print-schema")]
        schema: bool,
        /// Read the local state of a node, which works without a quorum and may be outdated
        #[arg(long)]
        stale: bool,
    },
    /// Compare two versions, or a version and a file, as a unified diff
    #[command(
        after_help = "Examples:\n  quorate config diff shop\n  quorate config diff shop 1 3\n  quorate config diff shop --file shop.toml"
    )]
    Diff(DiffArgs),
    /// List the last 100 versions of a document
    #[command(after_help = "Example:\n  quorate config history shop")]
    History {
        /// The document
        name: String,
    },
    /// Publish an earlier version again
    #[command(after_help = "Example:\n  quorate config rollback shop 2")]
    Rollback(RollbackArgs),
    /// Print a line for each new version; with -o json, also the content; or keep a file up to date
    #[command(
        after_help = "Examples:\n  quorate config watch shop\n  quorate config watch shop --write shop.toml -- ./server\n  quorate config watch shop --write shop.toml --restart -- ./server\n\nCMD starts once FILE is written, and gets SIGHUP after each change. It also gets quorate's signals,\nand quorate exits with its exit code. FILE and CMD stay if the document is deleted or the cluster\nis away. If the cluster is away at the start, an existing FILE is used."
    )]
    Watch {
        #[command(flatten)]
        documents: NameOrPrefix,
        #[command(flatten)]
        file: write::WriteArgs,
    },
    /// List the documents
    #[command(after_help = "Example:\n  quorate config list --prefix prod/")]
    List(Prefix),
    /// Show the facts about the newest version of a document, without its content
    #[command(after_help = "Example:\n  quorate config describe shop")]
    Describe {
        /// The document
        name: String,
    },
    /// Delete a document with its history and schema
    #[command(after_help = "Example:\n  quorate config delete shop --all")]
    Delete {
        /// The document
        name: String,
        /// Only if it is at this version
        #[arg(long, value_name = "VERSION")]
        expect: Option<u64>,
        /// Confirm that all its versions are deleted; not needed with --expect
        #[arg(long)]
        all: bool,
    },
}

/// Flags of `config publish`.
#[derive(Debug, Args)]
pub struct PublishArgs {
    /// The document
    name: String,
    /// The content; - reads standard input
    file: Input,
    /// toml, yaml, json or text [default: from the name of the file]
    #[arg(long, value_parser = parse_format)]
    format: Option<Format>,
    /// JSON Schema for this and later versions; - reads standard input [default: the current one]
    #[arg(long, value_name = "FILE")]
    schema: Option<Input>,
    /// Remove the schema
    #[arg(long, conflicts_with = "schema")]
    no_schema: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Flags of `config rollback`.
#[derive(Debug, Args)]
pub struct RollbackArgs {
    /// The document
    name: String,
    /// The version to restore
    #[arg(value_parser = clap::value_parser!(u64).range(1..))]
    version: u64,
    /// Restore the schema of that version too [default: the current schema applies]
    #[arg(long)]
    with_schema: bool,
    #[command(flatten)]
    change: ChangeArgs,
}

#[derive(Debug, Args)]
struct ChangeArgs {
    /// Only if the document is at this version; 0 if it must not exist
    #[arg(long, value_name = "VERSION")]
    expect: Option<u64>,
    /// Your name, shown to others as the author; with a credential, your user replaces it
    #[arg(long = "as", value_name = "NAME", env = "USER", hide_env_values = true)]
    author: Option<String>,
    /// Why
    #[arg(long, short = 'm')]
    comment: Option<String>,
}

/// Flags of `config diff`.
#[derive(Debug, Args)]
pub struct DiffArgs {
    /// The document
    name: String,
    /// The old version [default: the one before the newest; with --file, the newest]
    from: Option<u64>,
    /// The new version [default: the newest]
    to: Option<u64>,
    /// Use this file as the new version; - reads standard input
    #[arg(long, conflicts_with = "to")]
    file: Option<Input>,
}

impl ConfigCommand {
    /// Returns the exit code, which may be that of the user's command.
    pub(crate) async fn run(self, context: &Context) -> Result<u8, Error> {
        match self {
            Self::Watch { documents, file } if file.is_set() => {
                file.run(context, documents.split()?.0).await
            }
            other => other.call(context).await.map(|()| 0),
        }
    }

    async fn call(self, context: &Context) -> Result<(), Error> {
        let configs = context.client.configs();
        match self {
            Self::Publish(args) => publish(context, args).await,
            Self::Get { name, version, schema, stale } => {
                let answer = configs
                    .get(GetRequest { name, version: version.unwrap_or(NEWEST_VERSION), stale })
                    .await?;
                if context.show.is_json() {
                    return context.show.answer(&answer, |_| Shown::Lines(Vec::new()));
                }
                let found = answer.document.unwrap_or_default();
                context.show.bytes(if schema { found.schema } else { found.content }.as_bytes())
            }
            Self::Diff(args) => diff(context, args).await,
            Self::History { name } => {
                let answer = configs.history(HistoryRequest { name, stale: false }).await?;
                context.show.answer(&answer, |answer| versions(&answer.versions))
            }
            Self::Rollback(args) => rollback(context, args).await,
            Self::Watch { documents, .. } => {
                let (name, prefix) = documents.split()?;
                watch(context, WatchRequest { name, prefix }).await
            }
            Self::List(prefix) => list(context, prefix.text()).await,
            Self::Describe { name } => {
                let found = configs.get(name.as_str()).await?.document.unwrap_or_default();
                context.show.answer(&found, description)
            }
            Self::Delete { name, expect: None, all: false } => Err(Error::Usage(format!(
                "this deletes every version of {name:?}; add --all or --expect VERSION to confirm"
            ))),
            Self::Delete { name, expect, .. } => {
                let line = format!("{}: deleted", printable(&name));
                let request =
                    DeleteRequest { name, expected_version: expect, ..Default::default() };
                context.show.answer(&configs.delete(request).await?, |_| line.into())
            }
        }
    }
}

async fn publish(context: &Context, args: PublishArgs) -> Result<(), Error> {
    let guessed = quorate_config::Format::of_path(args.file.path()).map(Format::from);
    // The node reads such a text by the name of its document.
    let is_properties = args.name.ends_with(".properties");
    let Some(format) = args.format.or(guessed).or(is_properties.then_some(Format::Text)) else {
        let why = "unknown format; name a .toml, .yaml or .json file, or pass --format toml, yaml, json or text";
        return Err(bad_file(&args.file, why));
    };
    let content = read(&args.file, format)?;
    let schema = match &args.schema {
        Some(path) => match read(path, Format::Json)? {
            schema if schema.is_empty() => return Err(bad_file(path, "the schema is empty")),
            schema => Some(schema),
        },
        None => args.no_schema.then(String::new),
    };
    let request = PublishRequest {
        schema,
        expected_version: args.change.expect,
        author: args.change.author.unwrap_or_default(),
        comment: args.change.comment.unwrap_or_default(),
        ..PublishRequest::new(&args.name, format, content)
    };
    let answer = context.client.configs().publish(request).await?;
    context.show.answer(&answer, |answer| published(&args.name, answer.version, answer.unchanged))
}

async fn rollback(context: &Context, args: RollbackArgs) -> Result<(), Error> {
    let request = RollbackRequest {
        name: args.name.clone(),
        version: args.version,
        with_schema: args.with_schema,
        expected_version: args.change.expect,
        author: args.change.author.unwrap_or_default(),
        comment: args.change.comment.unwrap_or_default(),
        request_id: String::new(),
    };
    let answer = context.client.configs().rollback(request).await?;
    context.show.answer(&answer, |answer| published(&args.name, answer.version, answer.unchanged))
}

fn published(name: &str, version: u64, unchanged: bool) -> Shown {
    let what = if unchanged { "unchanged at" } else { "published" };
    format!("{}: {what} version {version}", printable(name)).into()
}

async fn diff(context: &Context, args: DiffArgs) -> Result<(), Error> {
    let get = async |version| {
        let request = GetRequest { version, ..args.name.as_str().into() };
        Ok::<_, Error>(context.client.configs().get(request).await?.document.unwrap_or_default())
    };
    let label = |document: &Document| format!("{}@{}", printable(&args.name), document.version);
    let (new_label, new, old) = if let Some(path) = &args.file {
        let old = get(args.from.unwrap_or(NEWEST_VERSION)).await?;
        let content = read(path, old.format())?;
        (path.to_string(), Document { content, ..old.clone() }, old)
    } else {
        let new = get(args.to.unwrap_or(NEWEST_VERSION)).await?;
        let old = match args.from.unwrap_or(new.version.saturating_sub(1)) {
            // The first version is compared with an empty document.
            0 => Document::default(),
            version => get(version).await?,
        };
        (label(&new), new, old)
    };
    let mut text = String::new();
    for (part, from, to) in
        [("", &old.content, &new.content), (" (schema)", &old.schema, &new.schema)]
    {
        let lines = TextDiff::configure().timeout(DIFF_TIME_MAX).diff_lines(from, to);
        text += &lines
            .unified_diff()
            .header(&(label(&old) + part), &format!("{new_label}{part}"))
            .to_string();
    }
    if context.show.is_json() {
        context.show.line(&serde_json::json!({ "diff": text }).to_string())
    } else {
        context.show.bytes(text.as_bytes())
    }
}

async fn list(context: &Context, prefix: String) -> Result<(), Error> {
    let all = context.client.all_pages(ListRequest { prefix, ..Default::default() }).await?;
    context.show.answer(&all, |all| versions(&all.documents))
}

fn description(document: &Document) -> Shown {
    fields([
        ("name", document.name.clone()),
        ("version", document.version.to_string()),
        ("format", format_word(document)),
        ("bytes", document.content.len().to_string()),
        ("schema", if document.schema_revision == 0 { "no" } else { "yes" }.to_owned()),
        ("restores", id(document.restored_version)),
        ("published", time(document.publish_time.as_ref())),
        ("author", document.author.clone()),
        ("comment", document.comment.clone()),
    ])
}

fn format_word(document: &Document) -> String {
    document.format().as_str_name().trim_start_matches("FORMAT_").to_lowercase()
}

fn versions(documents: &[Document]) -> Shown {
    Table::of(documents)
        .column("NAME", |document| printable(&document.name))
        .column("VERSION", |document| document.version)
        .column("FORMAT", format_word)
        .column("SCHEMA", |document| if document.schema_revision == 0 { "no" } else { "yes" })
        .column("RESTORES", |document| id(document.restored_version))
        .column("PUBLISHED", |document| time(document.publish_time.as_ref()))
        .column("AUTHOR", |document| optional(&document.author))
        .column("COMMENT", |document| optional(&document.comment))
        .into()
}

async fn watch(context: &Context, request: WatchRequest) -> Result<(), Error> {
    let mut watch = context.client.configs().watch(request);
    let mut markers = Markers::default();
    while let Some(response) = watch.next().await? {
        context.show.message(&response, |response| {
            Shown::Lines(response.events.iter().map(change).collect())
        })?;
        let place = format!("revision {}", response.revision);
        markers.annotate(watch.breaks(), response.caught_up, response.fell_behind, &place);
    }
    Ok(())
}

fn change(event: &DocumentEvent) -> String {
    let Document { name, version, revision, author, comment, .. } =
        event.document.clone().unwrap_or_default();
    let part =
        |before: &str, text: String| if text.is_empty() { text } else { format!("{before}{text}") };
    let author = part(" by ", author);
    let comment = part(": ", comment);
    printable(&if event.deleted {
        format!("revision {revision}: {name}: deleted")
    } else {
        format!("revision {revision}: {name}: published version {version}{author}{comment}")
    })
}

pub(super) async fn effective(context: &Context) -> Result<(), Error> {
    let answer = context.client.configs().effective().await?;
    context.show.answer(&answer, |answer| {
        if !answer.error.is_empty() {
            say(&format!("warning: node {} rejects its file: {}", answer.node_id, answer.error));
        }
        let mut table = Table::new(&["SETTING", "VALUE", "SOURCE", "CHANGES BY"]);
        for setting in &answer.settings {
            let change = match &setting.pending_value {
                Some(value) => format!("restart (pending: {})", optional(value)),
                None => if setting.reloadable { "reload" } else { "restart" }.to_owned(),
            };
            table.row(
                [&setting.name, &setting.value, &setting.source, &change]
                    .map(|text| optional(text).into()),
            );
        }
        table.into()
    })
}

/// Reads a document as it is. Only JSON loses its byte order mark, which it must not have.
fn read(file: &Input, format: Format) -> Result<String, Error> {
    if format == Format::Json {
        return file.text(FILE_BYTES_MAX).map_err(|error| bad_file(file, error));
    }
    let bytes = file.bytes(FILE_BYTES_MAX).map_err(|error| bad_file(file, error))?;
    String::from_utf8(bytes).map_err(|error| bad_file(file, error))
}

fn bad_file(file: &Input, why: impl std::fmt::Display) -> Error {
    Error::Usage(format!("{file}: {why}"))
}

fn parse_format(text: &str) -> Result<Format, &'static str> {
    let format = Format::from_str_name(&format!("FORMAT_{}", text.to_uppercase()));
    format.filter(|format| *format != Format::Unspecified).ok_or("use toml, yaml, json or text")
}
