//! The interactive shell: editing, history, completion and help.

use std::{collections::BTreeSet, io, path::PathBuf};

use rustyline::{
    Behavior, CompletionType, Config, Editor, Helper,
    completion::Completer,
    error::ReadlineError,
    highlight::Highlighter,
    hint::Hinter,
    history::FileHistory,
    validate::{ValidationContext, ValidationResult, Validator},
};
use tokio::time::Duration;

use crate::cli::{Error, output::say, sql::script::Runner};
use quorate_client::Client;
use quorate_proto::sql::v1::{Definition, ListDefinitionsRequest};
use quorate_sql::{Catalog, split};

/// The most statements in the history.
const HISTORY_MAX: usize = 1_000;

/// How long a prompt waits for new names to complete.
const REFRESH_LIMIT: Duration = Duration::from_secs(1);

const HELP: &str = "\
A statement ends with a semicolon and may have several lines.
  SHOW STREAMS;  SELECT * FROM stream;   a first look; the columns are inferred
  CREATE SOURCE orders (item STRING, ts TIMESTAMP(3),
    WATERMARK FOR ts AS ts - INTERVAL '5' SECOND) FROM STREAM 'orders';
  SELECT ...;                            the result up to now
  SELECT ... EMIT CHANGES;               also follows new events
  CREATE [OR REPLACE] [TEMPORARY] VIEW name AS SELECT ...;
  CREATE [OR REPLACE] MATERIALIZED VIEW name AS SELECT ...;
                                         stores its current rows by their key
  INSERT INTO STREAM 'name' SELECT ...;  keeps running in the cluster
  SHOW SOURCES|VIEWS|QUERIES;  DESCRIBE name;  EXPLAIN SELECT ...;
  PAUSE|RESUME QUERY name;  DROP SOURCE|VIEW|QUERY name;
  SHOW MATERIALIZED VIEWS;  PAUSE|RESUME|DROP MATERIALIZED VIEW name;
Commands and keys:
  late on, late off   print the events that queries drop as late
  Tab                 complete a keyword, function, source or column
  Up, Ctrl-R          recall or search earlier statements
  Ctrl-C              end the running query, or discard the input
  quit, Ctrl-D        leave";

/// Input that is not SQL.
enum Command {
    Help,
    Late(bool),
    Quit,
}

fn command(input: &str) -> Option<Command> {
    match input.trim().trim_end_matches(';').to_lowercase().as_str() {
        "help" | "?" | "\\?" | "\\h" => Some(Command::Help),
        "late on" => Some(Command::Late(true)),
        "late off" => Some(Command::Late(false)),
        "quit" | "exit" | "\\q" => Some(Command::Quit),
        other if other.starts_with('\\') => Some(Command::Help),
        _ => None,
    }
}

pub(super) async fn run(mut runner: Runner<'_>, mut history: Option<PathBuf>) -> Result<(), Error> {
    let failed = |error: ReadlineError| Error::failed(format!("cannot use the terminal: {error}"));
    let client = &runner.context.client;
    let config = Config::builder().max_history_size(HISTORY_MAX).map_err(failed)?;
    let config = config.completion_type(CompletionType::List).behavior(Behavior::PreferTerm);
    let mut editor = Editor::<Names, FileHistory>::with_config(config.build()).map_err(failed)?;
    editor.set_helper(Some(Names::read(client).await?));
    match history.as_ref().map(|file| editor.load_history(file)) {
        Some(Err(ReadlineError::Io(error))) if error.kind() == io::ErrorKind::NotFound => {}
        Some(Err(error)) => give_up(&mut history, &error),
        Some(Ok(())) | None => {}
    }
    say("Statements end with a semicolon. Type help for help.");
    loop {
        // This blocks the main thread only; connections are served by the runtime's workers.
        let input = match editor.readline("sql> ") {
            Ok(input) if input.trim().is_empty() => continue,
            Ok(input) => input,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(()),
            Err(error) => return Err(failed(error)),
        };
        match command(&input) {
            Some(Command::Help) => say(HELP),
            Some(Command::Late(on)) => runner.show_late = on,
            Some(Command::Quit) => return Ok(()),
            None => {
                editor.add_history_entry(input.trim()).map_err(failed)?;
                if let Some(Err(error)) = history.as_ref().map(|file| editor.append_history(file)) {
                    give_up(&mut history, &error);
                }
                match runner.script(None, &input).await {
                    Err(error @ Error::Call(_)) => error.report(),
                    ended => drop(ended?),
                }
                if let Ok(names) = Names::read(&client.with_timeout(REFRESH_LIMIT)).await {
                    editor.set_helper(Some(names));
                }
            }
        }
    }
}

/// Continues without a history file.
fn give_up(history: &mut Option<PathBuf>, error: &ReadlineError) {
    if let Some(file) = history.take() {
        say(&format!("the history is not saved: {}: {error}", file.display()));
    }
}

/// The names that can be completed.
struct Names(Vec<Definition>);

impl Names {
    async fn read(client: &Client) -> Result<Self, Error> {
        definitions(client).await.map(Self)
    }
}

/// All sources, views and persistent queries.
pub(super) async fn definitions(client: &Client) -> Result<Vec<Definition>, Error> {
    Ok(client.all_pages(ListDefinitionsRequest::default()).await?.definitions)
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

impl Completer for Names {
    type Candidate = String;

    fn complete(
        &self,
        line: &str,
        end: usize,
        _: &rustyline::Context<'_>,
    ) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.candidates(line, end))
    }
}

impl Names {
    /// Offers names, or else keywords, with the place at which they start. Columns are those of the
    /// sources in the statement, if it has any yet.
    fn candidates(&self, line: &str, end: usize) -> (usize, Vec<String>) {
        let is_quoted = line[..end].matches('`').count() % 2 == 1;
        let (before, typed) = match line[..end].rsplit_once('`') {
            Some(parts) if is_quoted => parts,
            _ => line[..end].split_at(line[..end].trim_end_matches(is_word).len()),
        };
        let previous = before.trim_end().rsplit(|c| !is_word(c)).next().unwrap_or_default();
        let wants_object = ["FROM", "JOIN", "TABLE", "DESCRIBE", "SOURCE", "VIEW", "QUERY"]
            .contains(&previous.to_uppercase().as_str());
        let words = || line.split(|c| !is_word(c)).chain(line.split('`'));
        let is_used = |of: &&Definition| words().any(|word| word == of.name);
        let uses_none = !self.0.iter().any(|of| is_used(&of));
        let sources = self.0.iter().filter(|of| !wants_object && (uses_none || is_used(of)));
        let columns = sources.flat_map(|of| &of.columns).map(|column| &column.name);
        let names = self.0.iter().map(|of| &of.name).chain(columns);
        let mut found: BTreeSet<String> = names
            .filter(|name| name.starts_with(typed) && !name.contains(char::is_control))
            .map(|name| {
                if name.chars().all(is_word) && !is_quoted {
                    name.clone()
                } else {
                    format!("`{}`", name.replace('`', "``"))
                }
            })
            .collect();
        if found.is_empty() && !is_quoted {
            let upper = typed.to_uppercase();
            let cased =
                |word: &str| if typed == upper { word.to_owned() } else { word.to_lowercase() };
            found.extend(
                Catalog::words().into_iter().filter(|word| word.starts_with(&upper)).map(cased),
            );
        }
        (before.len(), found.into_iter().collect())
    }
}

impl Validator for Names {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        let input = context.input();
        let is_complete =
            command(input).is_some() || split(input).iter().all(|piece| piece.complete);
        Ok(if is_complete { ValidationResult::Valid(None) } else { ValidationResult::Incomplete })
    }
}

impl Hinter for Names {
    type Hint = String;
}

impl Highlighter for Names {}

impl Helper for Names {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_in_a_namespace_is_completed_with_its_backticks() {
        let names = Names(vec![Definition { name: "shop/orders".into(), ..Default::default() }]);
        for line in ["DESCRIBE sh", "DESCRIBE `sh", "DESCRIBE `shop/or"] {
            assert_eq!(names.candidates(line, line.len()), (9, vec!["`shop/orders`".to_owned()]));
        }
    }
}
