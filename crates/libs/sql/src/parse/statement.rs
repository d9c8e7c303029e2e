//! The statements around queries.

use sqlparser::ast::{Expr, Ident};
use sqlparser::tokenizer::{Location, Span, Token};

use super::dialect::{Flink, is_among};
use super::placeholders;
use super::query::{Alias, Query};
use super::reader::{NAME, Reader};
use crate::error::{Expected, Result, START, SqlError, fail, suggest};
use crate::expr::{Parameters, parse_type, position};
use crate::source::Selection;
use crate::value::Type;

/// A kind of named object. All kinds share one set of names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Object {
    /// A source.
    Source,
    /// A view.
    View,
    /// A persistent query.
    Query,
    /// A materialized view.
    MaterializedView,
}

/// The most INSERTs in a statement set.
const MAX_SET_MEMBERS: usize = 100;

/// Keys, all different, with their values.
pub(crate) type Options = Vec<(Ident, Ident)>;

pub(crate) enum Syntax {
    Create {
        alias: Alias,
        if_not_exists: bool,
        or_replace: bool,
        temporary: bool,
        definition: Definition,
    },
    Insert(Insert),
    Materialize {
        view: Materialized,
        explain: bool,
    },
    /// Each INSERT with its place in the text.
    Set(Vec<(Span, Insert)>),
    Select {
        query: Box<Query>,
        continuous: bool,
        explain: bool,
    },
    Drop {
        object: Object,
        name: String,
        if_exists: bool,
        temporary: bool,
    },
    Show(Object),
    ShowStreams,
    ShowCreate(String),
    Describe(String),
    DescribeStream(String),
    Pause(String),
    Resume {
        name: String,
        options: Options,
    },
}

pub(crate) struct Insert {
    pub(crate) name: Option<String>,
    pub(crate) if_not_exists: bool,
    pub(crate) stream: Ident,
    /// Whether the word STREAM is missing, so that the user may have meant a source.
    pub(crate) is_bare: bool,
    /// Other names for the columns of the query; may be empty.
    pub(crate) columns: Vec<Ident>,
    pub(crate) options: Options,
    pub(crate) query: Box<Query>,
}

pub(crate) struct Materialized {
    pub(crate) name: Ident,
    pub(crate) if_not_exists: bool,
    pub(crate) or_replace: bool,
    /// Other names for the columns of the query, and the declared key; each may be empty.
    pub(crate) columns: Vec<Ident>,
    pub(crate) key: Vec<Ident>,
    pub(crate) options: Options,
    pub(crate) query: Box<Query>,
}

pub(crate) enum Definition {
    Source(Box<Schema>, Selection),
    View(Box<Query>),
}

#[derive(Default)]
pub(crate) struct Schema {
    pub(crate) columns: Vec<(Ident, Content)>,
    pub(crate) primary_key: Vec<Ident>,
    pub(crate) watermark: Option<(Ident, Box<Expr>)>,
    pub(crate) options: Options,
}

pub(crate) enum Content {
    Field { ty: Type, metadata: Option<Ident>, not_null: bool },
    Computed(Box<Expr>),
}

/// Parses one statement, and measures it in tokens. A long text counts as many.
pub(crate) fn parse(text: &str) -> Result<(Syntax, usize)> {
    parse_with(text, None)
}

/// Also checks that the parameters are those of its placeholders.
pub(crate) fn parse_with(text: &str, parameters: Option<&Parameters>) -> Result<(Syntax, usize)> {
    let dialect = Flink::default();
    let mut reader = Reader::new(&dialect, text)?;
    reader.parameters = parameters;
    let syntax = whole(&mut reader).map_err(|error| reader.name_clause(error))?;
    let is_query =
        matches!(syntax, Syntax::Select { .. } | Syntax::Materialize { explain: true, .. });
    if let Some((_, span)) = reader.placeholders.first()
        && !is_query
    {
        let message = "only SELECT and EXPLAIN take parameters, because a definition is kept as \
            text; write the value in the statement, or filter in the query that reads it";
        return fail(*span, message);
    }
    parameters.map_or(Ok(()), |given| placeholders::check(&reader.placeholders, given))?;
    Ok((syntax, reader.tokens.max(text.len() / 16)))
}

fn whole(reader: &mut Reader<'_>) -> Result<Syntax> {
    if reader.sees("EXPLAIN") {
        reader.refuse_foreign()?;
    }
    let explain = reader.skip("EXPLAIN PLAN FOR") || reader.eat("EXPLAIN");
    let span = reader.span();
    let syntax = match reader.statement()? {
        syntax if !explain => syntax,
        Syntax::Select { query, continuous, .. } => Syntax::Select { query, continuous, explain },
        Syntax::Insert(Insert { query, .. }) => Syntax::Select { query, continuous: true, explain },
        Syntax::Materialize { view, .. } => Syntax::Materialize { view, explain },
        Syntax::Set(_) => {
            return fail(span, "EXPLAIN of a STATEMENT SET is not supported; explain each INSERT");
        }
        _ => {
            let message = "expected SELECT or INSERT after EXPLAIN";
            return Err(SqlError::unexpected(span, Expected::Other, message));
        }
    };
    reader.finish().map(|()| syntax)
}

/// Whether a statement changes nothing, whatever the catalog contains.
///
/// # Errors
/// If the text is not exactly one statement.
pub fn is_read_only(text: &str) -> Result<bool> {
    use Syntax::{Describe, DescribeStream, Materialize, Select, Show, ShowCreate, ShowStreams};
    let syntax = parse(text)?.0;
    Ok(matches!(
        syntax,
        Select { .. }
            | Show(_)
            | ShowStreams
            | ShowCreate(_)
            | Describe(_)
            | DescribeStream(_)
            | Materialize { explain: true, .. }
    ))
}

/// Whether the text is a statement whose query or definition the cluster would store.
pub fn is_stored(text: &str) -> bool {
    use Syntax::{Create, Insert, Materialize, Set};
    matches!(
        parse(text),
        Ok((
            Create { temporary: false, .. }
                | Materialize { explain: false, .. }
                | Insert(_)
                | Set(_),
            _
        ))
    )
}

/// The kind and the name of what a statement defines.
///
/// # Errors
/// If it is no CREATE SOURCE or CREATE VIEW.
pub fn defined_by(text: &str) -> Result<(Object, String)> {
    match parse(text)?.0 {
        Syntax::Create { alias, definition, .. } => Ok((definition.object(), alias.name.value)),
        _ => fail(START, "expected CREATE SOURCE or CREATE VIEW"),
    }
}

/// The part of a text that a span covers.
pub(crate) fn covered(text: &str, span: Span) -> &str {
    let offset = |Location { line, column }| {
        let lines = text.split_inclusive('\n').take(line as usize - 1);
        let start: usize = lines.map(str::len).sum();
        start + text[start..].chars().take(column as usize - 1).map(char::len_utf8).sum::<usize>()
    };
    &text[offset(span.start)..offset(span.end)]
}

impl Definition {
    pub(crate) const fn object(&self) -> Object {
        match self {
            Self::Source(..) => Object::Source,
            Self::View(_) => Object::View,
        }
    }
}

impl Reader<'_> {
    fn statement(&mut self) -> Result<Syntax> {
        if self.skip("BEGIN STATEMENT SET") {
            return self.expect(";").and_then(|()| self.members());
        } else if self.skip("EXECUTE STATEMENT SET") || self.skip("STATEMENT SET") {
            return self.expect("BEGIN").and_then(|()| self.members());
        }
        self.refuse_foreign()?;
        Ok(if self.eat("CREATE") {
            self.create()?
        } else if self.eat("INSERT") || self.skip("EXECUTE INSERT") {
            Syntax::Insert(self.insert()?)
        } else if self.eat("DROP") {
            let temporary = self.skip("TEMPORARY");
            let object = self.object("DROP", SINGULAR)?;
            let if_exists = self.eat("IF EXISTS");
            Syntax::Drop { object, if_exists, temporary, name: self.label()? }
        } else if self.skip("SHOW CREATE") {
            self.object("SHOW CREATE", SINGULAR)?;
            Syntax::ShowCreate(self.label()?)
        } else if self.eat("SHOW") {
            if self.eat("STREAMS") {
                return Ok(Syntax::ShowStreams);
            }
            Syntax::Show(self.object("SHOW", ["SOURCES", "VIEWS", "QUERIES"])?)
        } else if self.eat("DESCRIBE") || self.skip("DESC") {
            // Alone, each of these words is a name.
            if !matches!(self.peek(1), Token::EOF | Token::SemiColon) {
                if self.skip("STREAM") {
                    return self.label().map(Syntax::DescribeStream);
                } else if !self.skip("MATERIALIZED VIEW") && !self.skip("VIEW") {
                    self.skip("SOURCE");
                }
            }
            Syntax::Describe(self.label()?)
        } else if self.eat("PAUSE") {
            self.running()?;
            Syntax::Pause(self.label()?)
        } else if self.eat("RESUME") {
            self.running()?;
            Syntax::Resume { name: self.label()?, options: self.options()? }
        } else {
            let query = self.query()?;
            let continuous = self.emit()?;
            if !continuous && self.sees_since() {
                let message = "SINCE needs EMIT CHANGES before it, as in EMIT CHANGES SINCE NOW(); \
                    in a query that ends, filter by `record_time`";
                return fail(self.span(), message);
            }
            Syntax::Select { query: self.since(query)?, continuous, explain: false }
        })
    }

    /// Consumes the kind of object after PAUSE or RESUME.
    fn running(&mut self) -> Result<()> {
        if self.eat("MATERIALIZED") { self.expect("VIEW") } else { self.expect("QUERY") }
    }

    /// Adds the clause SINCE, if it comes next.
    fn since(&mut self, mut query: Box<Query>) -> Result<Box<Query>> {
        query.since = self.skip("SINCE").then(|| self.expr()).transpose()?;
        Ok(query)
    }

    fn emit(&mut self) -> Result<bool> {
        if self.eat("EMIT") { self.expect("CHANGES").map(|()| true) } else { Ok(false) }
    }

    /// The members of a statement set, and its END.
    fn members(&mut self) -> Result<Syntax> {
        let mut members = Vec::new();
        while members.is_empty() || !self.eat("END") {
            let start = self.span();
            if members.len() == MAX_SET_MEMBERS {
                return fail(
                    start,
                    format!("a STATEMENT SET has at most {MAX_SET_MEMBERS} INSERTs"),
                );
            } else if *self.peek(0) == Token::EOF {
                return fail(start, "the STATEMENT SET has no END");
            } else if !self.sees("INSERT") && !self.sees("CREATE QUERY") {
                return fail(start, "a STATEMENT SET contains only INSERT and CREATE QUERY");
            }
            if let Syntax::Insert(insert) = self.statement()? {
                members.push((Span::new(start.start, self.span().start), insert));
            }
            self.expect(";")?;
        }
        Ok(Syntax::Set(members))
    }

    /// Reads the kind of object after `verb`. `words` spell a source, a view and a query, in this
    /// order.
    fn object(&mut self, verb: &str, words: [&'static str; 3]) -> Result<Object> {
        if let Some(index) = words.iter().position(|word| self.eat(word)) {
            return Ok([Object::Source, Object::View, Object::Query][index]);
        } else if self.eat("MATERIALIZED") {
            return self.expect(words[1]).map(|()| Object::MaterializedView);
        }
        let found = self.peek(0).to_string().to_uppercase();
        let known = words.into_iter().chain((verb == "SHOW").then_some("STREAMS"));
        let known = known.chain(["MATERIALIZED"]);
        if self.sees_name() && suggest(&found, known.clone()).is_empty() {
            let known = format!("{} {}", known.collect::<Vec<_>>().join(", "), words[1]);
            let message = format!("{verb} {found} is not supported; {verb} takes one of {known}");
            return fail(self.span(), message);
        }
        self.expected(words[0])
    }

    /// A name or a string: that of a stream, or of a query that is named after its stream.
    fn label(&mut self) -> Result<String> {
        let quoted = matches!(self.peek(0), Token::SingleQuotedString(text) if !text.is_empty());
        Ok(if quoted { self.string()? } else { self.object_name()? }.value)
    }

    fn create(&mut self) -> Result<Syntax> {
        let span = self.span();
        let or_replace = self.skip("OR REPLACE");
        let temporary = self.skip("TEMPORARY") || self.skip("TEMP");
        let object = self.object("CREATE", SINGULAR)?;
        let if_not_exists = self.eat("IF NOT EXISTS");
        if or_replace && if_not_exists {
            return fail(span, "OR REPLACE contradicts IF NOT EXISTS; use one of them");
        }
        let mut alias = Alias { name: self.object_name()?, columns: Vec::new() };
        let definition = match object {
            Object::Source => self.source()?,
            Object::View => {
                alias.columns = self.names()?;
                if self.skip("COMMENT") {
                    self.string()?;
                }
                self.expect("AS")?;
                Definition::View(self.query()?)
            }
            Object::MaterializedView if temporary => {
                let message = "a MATERIALIZED VIEW cannot be TEMPORARY; use CREATE TEMPORARY VIEW";
                return fail(span, message);
            }
            Object::MaterializedView => {
                let view =
                    Materialized { if_not_exists, or_replace, ..self.materialized(alias.name)? };
                return Ok(Syntax::Materialize { view, explain: false });
            }
            Object::Query if or_replace => {
                let message = "CREATE OR REPLACE QUERY is not supported, because the new query \
                    would write its results again; use DROP QUERY first";
                return fail(span, message);
            }
            Object::Query if temporary => {
                return fail(span, "CREATE TEMPORARY QUERY is not supported; use EMIT CHANGES");
            }
            Object::Query => {
                let name = Some(alias.name.value);
                let options = self.options()?;
                self.expect("AS INSERT")?;
                return Ok(Syntax::Insert(Insert {
                    name,
                    if_not_exists,
                    options,
                    ..self.insert()?
                }));
            }
        };
        Ok(Syntax::Create { alias, if_not_exists, or_replace, temporary, definition })
    }

    fn materialized(&mut self, name: Ident) -> Result<Materialized> {
        let mut columns = Vec::new();
        let mut key = Vec::new();
        if self.sees("(") {
            self.tuple(|reader| {
                if key.is_empty() && reader.eat("PRIMARY KEY") {
                    key = reader.tuple(Self::name)?;
                    reader.skip("NOT ENFORCED");
                } else {
                    columns.push(reader.name()?);
                }
                Ok(())
            })?;
        }
        if self.skip("COMMENT") {
            self.string()?;
        }
        let options = self.options()?;
        self.expect("AS")?;
        let query = self.query()?;
        if let Some(first) = query.order.first()
            && query.limit.is_none()
        {
            let message = "a materialized view is stored by its key and cannot keep an order; \
                write ORDER BY in the SELECT that reads it, or add a LIMIT to keep the first rows";
            return fail(position(&first.expr), message);
        } else if self.sees("EMIT") {
            let message = "a materialized view always follows new events; leave EMIT CHANGES out, \
                and write it in the SELECT that reads the view";
            return fail(self.span(), message);
        }
        let if_not_exists = false;
        let or_replace = false;
        let query = self.since(query)?;
        Ok(Materialized { name, if_not_exists, or_replace, columns, key, options, query })
    }

    fn insert(&mut self) -> Result<Insert> {
        self.expect("INTO")?;
        let is_bare = !self.eat("STREAM");
        let stream = Ident::with_span(self.span(), self.label()?);
        if self.sees("PARTITION") {
            return fail(self.span(), "PARTITION is not supported; select the value as a column");
        }
        // A query in parentheses has more than one word before its first comma.
        let has_names = matches!(self.peek(2), Token::Comma | Token::RParen);
        let columns = if has_names { self.names()? } else { Vec::new() };
        let query = self.query()?;
        // EMIT CHANGES is allowed and has no effect: an INSERT is always continuous.
        self.emit()?;
        let query = self.since(query)?;
        let options = Options::new();
        Ok(Insert { name: None, if_not_exists: false, stream, is_bare, columns, options, query })
    }

    fn options(&mut self) -> Result<Options> {
        let mut options = Options::new();
        if self.eat("WITH") {
            self.tuple(|reader| {
                let key = reader.string()?;
                if options.iter().any(|(other, _)| *other == key) {
                    return fail(key.span, format!("the option '{key}' is given twice"));
                }
                reader.expect("=")?;
                options.push((key, reader.string()?));
                Ok(())
            })?;
        }
        Ok(options)
    }

    fn source(&mut self) -> Result<Definition> {
        let mut schema = Box::<Schema>::default();
        self.tuple(|reader| reader.element(&mut schema))?;
        if self.skip("COMMENT") {
            self.string()?;
        }
        if self.sees("WITH") {
            return fail(
                self.span(),
                "a connector is not supported; write FROM STREAM 'stream' before WITH",
            );
        }
        self.expect("FROM STREAM")?;
        let prefix = self.eat("PREFIX");
        let stream = if prefix { self.string()?.value } else { self.label()? };
        self.watermark(&mut schema)?;
        schema.options = self.options()?;
        Ok(Definition::Source(schema, Selection { stream, prefix, types: Vec::new() }))
    }

    fn element(&mut self, schema: &mut Schema) -> Result<()> {
        if self.watermark(schema)? || self.primary_key(schema, None)? {
            return Ok(());
        }
        if self.sees("UNIQUE (") || self.sees("CHECK (") || self.sees("FOREIGN KEY (") {
            return self.expected(NAME);
        }
        let name = self.name()?;
        let content = if self.eat("AS") {
            Content::Computed(self.expr()?)
        } else {
            let ty = parse_type(&mut self.parser).map_err(|error| error.or_at(self.span()))?;
            let mut not_null = !self.skip("NULL") && self.eat("NOT NULL");
            let mut metadata = None;
            if self.eat("METADATA") {
                metadata = Some(if self.eat("FROM") {
                    Ident::with_span(self.span(), self.label()?)
                } else {
                    name.clone()
                });
                self.skip("VIRTUAL");
            }
            not_null |= self.primary_key(schema, Some(&name))? && self.skip("NOT NULL");
            Content::Field { ty, metadata, not_null }
        };
        if self.skip("COMMENT") {
            self.string()?;
        }
        schema.columns.push((name, content));
        Ok(())
    }

    fn primary_key(&mut self, schema: &mut Schema, column: Option<&Ident>) -> Result<bool> {
        let span = self.span();
        // The name of a constraint has no use.
        if self.sees("CONSTRAINT") && is_among(self.peek(2), "PRIMARY UNIQUE CHECK FOREIGN") {
            self.seek(self.parser.index() + 2);
        }
        if !self.eat("PRIMARY KEY") {
            return Ok(false);
        }
        if !schema.primary_key.is_empty() {
            return fail(span, "a source has at most one PRIMARY KEY");
        }
        schema.primary_key = match column {
            Some(name) => vec![name.clone()],
            None => self.tuple(Self::name)?,
        };
        // No key is enforced, so the words change nothing.
        self.eat("NOT ENFORCED");
        Ok(true)
    }

    fn watermark(&mut self, schema: &mut Schema) -> Result<bool> {
        if !self.eat("WATERMARK FOR") {
            return Ok(false);
        }
        let column = self.name()?;
        if schema.watermark.is_some() {
            return fail(column.span, "a source has at most one WATERMARK");
        }
        self.expect("AS")?;
        schema.watermark = Some((column, self.expr()?));
        Ok(true)
    }
}

const SINGULAR: [&str; 3] = ["SOURCE", "VIEW", "QUERY"];
