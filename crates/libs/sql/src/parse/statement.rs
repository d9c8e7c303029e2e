//! The statements around queries.

use sqlparser::ast::{Expr, Ident};
use sqlparser::tokenizer::Token;

use super::dialect::Flink;
use super::query::{Alias, Query};
use super::reader::Reader;
use crate::error::{Result, fail};
use crate::expr::parse_type;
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
}

/// Keys, all different, with their values.
pub(crate) type Options = Vec<(Ident, Ident)>;

pub(crate) enum Syntax {
    Create {
        alias: Alias,
        if_not_exists: bool,
        definition: Definition,
    },
    Insert {
        name: String,
        if_not_exists: bool,
        stream: String,
        options: Options,
        query: Box<Query>,
    },
    Select {
        query: Box<Query>,
        continuous: bool,
        explain: bool,
    },
    Drop {
        object: Object,
        name: String,
        if_exists: bool,
    },
    Show(Object),
    ShowCreate(String),
    Describe(String),
    Pause(String),
    Resume {
        name: String,
        options: Options,
    },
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
    let dialect = Flink::default();
    let mut reader = Reader::new(&dialect, text)?;
    let explain = reader.skip("EXPLAIN PLAN FOR") || reader.eat("EXPLAIN");
    let span = reader.span();
    let syntax = match reader.statement()? {
        syntax if !explain => syntax,
        Syntax::Select { query, continuous, .. } => Syntax::Select { query, continuous, explain },
        Syntax::Insert { query, .. } => Syntax::Select { query, continuous: true, explain },
        _ => return fail(span, "expected SELECT or INSERT after EXPLAIN"),
    };
    reader.finish()?;
    Ok((syntax, reader.tokens.max(text.len() / 16)))
}

/// Whether a statement changes nothing, whatever the catalog contains.
///
/// # Errors
/// If the text is not exactly one statement.
pub fn is_read_only(text: &str) -> Result<bool> {
    use Syntax::{Describe, Select, Show, ShowCreate};
    Ok(matches!(parse(text)?.0, Select { .. } | Show(_) | ShowCreate(_) | Describe(_)))
}

impl Reader<'_> {
    fn statement(&mut self) -> Result<Syntax> {
        Ok(if self.eat("CREATE") {
            self.create()?
        } else if self.eat("INSERT") {
            self.insert(None, false, Vec::new())?
        } else if self.eat("DROP") {
            let object = self.object(SINGULAR)?;
            Syntax::Drop { object, if_exists: self.eat("IF EXISTS"), name: self.label()? }
        } else if self.skip("SHOW CREATE") {
            self.object(SINGULAR)?;
            Syntax::ShowCreate(self.label()?)
        } else if self.eat("SHOW") {
            Syntax::Show(self.object(["SOURCES", "VIEWS", "QUERIES"])?)
        } else if self.eat("DESCRIBE") || self.skip("DESC") {
            Syntax::Describe(self.label()?)
        } else if self.eat("PAUSE") {
            self.expect("QUERY")?;
            Syntax::Pause(self.label()?)
        } else if self.eat("RESUME") {
            self.expect("QUERY")?;
            Syntax::Resume { name: self.label()?, options: self.options()? }
        } else {
            Syntax::Select { query: self.query()?, continuous: self.emit()?, explain: false }
        })
    }

    fn emit(&mut self) -> Result<bool> {
        if self.eat("EMIT") { self.expect("CHANGES").map(|()| true) } else { Ok(false) }
    }

    fn object(&mut self, words: [&'static str; 3]) -> Result<Object> {
        match words.iter().position(|word| self.eat(word)) {
            Some(index) => Ok([Object::Source, Object::View, Object::Query][index]),
            None => self.expected(words[0]),
        }
    }

    /// A name or a string: that of a stream, or of a query that is named after its stream.
    fn label(&mut self) -> Result<String> {
        let quoted = matches!(self.peek(0), Token::SingleQuotedString(text) if !text.is_empty());
        Ok(if quoted { self.string()? } else { self.name()? }.value)
    }

    fn create(&mut self) -> Result<Syntax> {
        let object = self.object(SINGULAR)?;
        let if_not_exists = self.eat("IF NOT EXISTS");
        let mut alias = Alias { name: self.name()?, columns: Vec::new() };
        let definition = match object {
            Object::Source => self.source()?,
            Object::View => {
                alias.columns = self.names()?;
                self.expect("AS")?;
                Definition::View(self.query()?)
            }
            Object::Query => {
                let options = self.options()?;
                self.expect("AS INSERT")?;
                return self.insert(Some(alias.name.value), if_not_exists, options);
            }
        };
        Ok(Syntax::Create { alias, if_not_exists, definition })
    }

    fn insert(
        &mut self,
        name: Option<String>,
        if_not_exists: bool,
        options: Options,
    ) -> Result<Syntax> {
        self.expect("INTO STREAM")?;
        let stream = self.label()?;
        let query = self.query()?;
        self.emit()?;
        let name = name.unwrap_or_else(|| stream.clone());
        Ok(Syntax::Insert { name, if_not_exists, stream, options, query })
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
        let name = self.name()?;
        let content = if self.eat("AS") {
            Content::Computed(self.expr()?)
        } else {
            let ty = parse_type(&mut self.parser).map_err(|error| error.or_at(self.span()))?;
            let not_null = !self.skip("NULL") && self.eat("NOT NULL");
            let mut metadata = None;
            if self.eat("METADATA") {
                metadata = Some(if self.eat("FROM") { self.string()? } else { name.clone() });
                self.skip("VIRTUAL");
            }
            self.primary_key(schema, Some(&name))?;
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
        self.expect("NOT ENFORCED").map(|()| true)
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
