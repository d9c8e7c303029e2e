//! Reads the documents of a YAML file, and flattens each to names such as `a.b[0]`.
//!
//! Unlike `format/yaml.rs`, it keeps the order of keys and the positions of values, and has the
//! scalars of YAML 1.1. A key that is not a string is written in brackets.

use std::{
    collections::{BTreeMap, BTreeSet},
    rc::Rc,
};

use granit_parser::{Event, Marker, Options, Parser, Span, StrInput};

use super::{
    depth::{DEPTH_MAX, too_deep},
    part::{Budget, Properties, Property},
    scalar::Scalar,
};

pub(super) fn parse(text: &str, budget: &mut Budget) -> Result<Vec<Properties>, String> {
    let text = text.strip_prefix('\u{feff}').unwrap_or(text);
    let mut options = Options::default();
    options.block_scalar_eof_without_line_feed = true;
    let start = Span::empty(Marker::new(0, 1, 0));
    let mut reader = Reader {
        text,
        parser: Parser::new_from_str_with_options(text, options),
        previous: start,
        span: start,
        anchors: BTreeMap::new(),
        budget,
    };
    reader.parts().map_err(|why| {
        let at = reader.span.start;
        format!("invalid YAML: {why} at line {} column {}", at.line(), at.col() + 1)
    })
}

struct Node {
    content: Content,
    origin: (usize, usize),
    /// The levels of lists and tables in it, with aliases expanded.
    levels: usize,
}

enum Content {
    Scalar(Scalar),
    /// `<<` without quotes.
    Merge,
    /// The entries of a table, or the items of a list under the keys `[0]`, `[1]` and so on.
    Entries {
        entries: Entries,
        is_list: bool,
    },
}

type Entries = Vec<(String, Rc<Node>)>;

struct Reader<'a> {
    text: &'a str,
    parser: Parser<'a, StrInput<'a>>,
    /// The places of the last two events.
    previous: Span,
    span: Span,
    anchors: BTreeMap<usize, Rc<Node>>,
    budget: &'a mut Budget,
}

impl<'a> Reader<'a> {
    fn next(&mut self) -> Result<Event<'a>, String> {
        self.previous = self.span;
        match self.parser.next_event().ok_or("it ends too early")? {
            Ok((event, span)) => {
                self.span = span;
                Ok(event)
            }
            Err(error) => {
                self.span = Span::empty(*error.marker());
                Err(error.info())
            }
        }
    }

    fn parts(&mut self) -> Result<Vec<Properties>, String> {
        let mut parts = Vec::new();
        loop {
            let root = match self.next()? {
                Event::StreamEnd { .. } => return Ok(parts),
                event if event.is_node() => self.node(event, 0)?,
                _ => continue,
            };
            self.anchors.clear();
            let path = match &root.content {
                Content::Entries { is_list: false, .. } => "",
                Content::Scalar(Scalar::Null) => continue,
                Content::Scalar(Scalar::Text(text)) if text.is_empty() => continue,
                Content::Entries { entries, .. } if entries.is_empty() => continue,
                _ => "document",
            };
            let mut part = Properties::default();
            flatten(&root, path.to_owned(), &mut part, self.budget)?;
            parts.push(part);
        }
    }

    /// Where the last event's node begins. The parser's span omits an anchor, a tag and the header of
    /// a block scalar; otherwise only punctuation and comments are between two events.
    fn origin(&self, is_omitted: bool) -> (usize, usize) {
        let from = self.previous.end;
        let to = self.span.start;
        let gap = from.byte_offset().zip(to.byte_offset());
        let gap = gap.and_then(|(from, to)| self.text.get(from..to)).unwrap_or_default();
        let found = gap.split('\n').enumerate().find_map(|(index, line)| {
            let column = line.split('#').next()?.find(['&', '!', '|', '>'])?;
            Some((from.line() + index, 1 + column + if index == 0 { from.col() } else { 0 }))
        });
        let at = if is_omitted { self.span.end } else { to };
        // Spring reports an omitted value after its colon.
        let rest = at.byte_offset().and_then(|offset| self.text.get(offset..)).unwrap_or_default();
        let colon = usize::from(is_omitted && rest.starts_with(':'));
        found.unwrap_or((at.line(), at.col() + 1 + colon))
    }

    /// Reads the node that begins with `event`, inside of `depth` lists and tables.
    fn node(&mut self, event: Event<'a>, depth: usize) -> Result<Rc<Node>, String> {
        self.budget.count(0)?;
        let anchor = event.anchor_id();
        let origin = self.origin(event.scalar().is_some_and(|(_, style)| style.is_omitted()));
        let tag = match event.tag().filter(|tag| tag.original() != "!") {
            Some(tag) => {
                let unknown = || format!("the tag {:.60} is not supported", tag.original());
                Some(tag.core_suffix().ok_or_else(unknown)?.to_owned())
            }
            None => None,
        };
        let content = match event {
            Event::Alias { anchor_id, .. } => {
                let node = self.anchors.get(&anchor_id).ok_or("an alias is inside its anchor")?;
                return Ok(Rc::clone(node));
            }
            Event::Scalar { value, style, .. } => {
                let text = if style.is_omitted() { "" } else { &*value };
                match tag {
                    Some(tag) => Content::Scalar(Scalar::tagged(text, &tag)?),
                    None if !style.is_plain() => Content::Scalar(Scalar::Text(text.to_owned())),
                    None if text == "<<" => Content::Merge,
                    None => Content::Scalar(Scalar::plain(text)?),
                }
            }
            _ if depth == DEPTH_MAX => return Err(too_deep()),
            Event::SequenceStart { .. } => {
                let mut entries = Vec::new();
                while let Some(item) = self.child(depth)? {
                    entries.push((format!("[{}]", entries.len()), item));
                }
                Content::Entries { entries, is_list: true }
            }
            _ => Content::Entries { entries: self.table(depth)?, is_list: false },
        };
        let levels = match &content {
            Content::Entries { entries, .. } => {
                1 + entries.iter().map(|(_, node)| node.levels).max().unwrap_or(0)
            }
            _ => 0,
        };
        if levels > DEPTH_MAX {
            return Err(too_deep());
        }
        let node = Rc::new(Node { content, origin, levels });
        if let Some(anchor) = anchor {
            self.anchors.insert(anchor, Rc::clone(&node));
        }
        Ok(node)
    }

    /// The next node of a list or table; `None` at its end.
    fn child(&mut self, depth: usize) -> Result<Option<Rc<Node>>, String> {
        loop {
            match self.next()? {
                Event::SequenceEnd { .. } | Event::MappingEnd { .. } => return Ok(None),
                event if event.is_node() => return self.node(event, depth + 1).map(Some),
                _comment => {}
            }
        }
    }

    /// A key has the position of its first occurrence, and the table's own value if there is one.
    fn table(&mut self, depth: usize) -> Result<Entries, String> {
        let mut entries = Entries::new();
        let mut positions = BTreeMap::new();
        let mut own = BTreeSet::new();
        while let Some(key) = self.child(depth)? {
            let name = match &key.content {
                Content::Merge => None,
                Content::Scalar(Scalar::Text(text)) => Some(text.clone()),
                Content::Scalar(Scalar::Null) | Content::Entries { .. } => {
                    return Err("a key is null, a list or a table; expected a string".to_owned());
                }
                Content::Scalar(other) => Some(format!("[{}]", other.json().trim_matches('"'))),
            };
            if let Some(name) = name.as_ref().filter(|name| !own.insert(String::clone(name))) {
                return Err(format!("duplicate key \"{name:.100}\""));
            }
            let value = self.child(depth)?.ok_or("a key has no value")?;
            let is_own = name.is_some();
            let added = match name {
                Some(name) => vec![(name, value)],
                None => merged(&value, self.budget)?,
            };
            for (name, value) in added {
                self.budget.count(name.len())?;
                let position = *positions.entry(name.clone()).or_insert(entries.len());
                if position == entries.len() {
                    entries.push((name, value));
                } else if is_own {
                    entries[position].1 = value;
                }
            }
        }
        Ok(entries)
    }
}

/// The entries that `<<` adds with this value.
fn merged(value: &Rc<Node>, budget: &mut Budget) -> Result<Entries, String> {
    let tables = match &value.content {
        Content::Entries { entries, is_list: true } => {
            entries.iter().map(|(_, node)| node).collect()
        }
        _ => vec![value],
    };
    let mut all = Entries::new();
    for table in tables {
        let Content::Entries { entries, is_list: false } = &table.content else {
            return Err("`<<` expects a table or a list of tables".to_owned());
        };
        entries.iter().try_for_each(|(name, _)| budget.count(name.len()))?;
        all.extend_from_slice(entries);
    }
    Ok(all)
}

fn flatten(
    node: &Node,
    name: String,
    part: &mut Properties,
    budget: &mut Budget,
) -> Result<(), String> {
    let json = match &node.content {
        Content::Scalar(scalar) => scalar.json(),
        Content::Merge => return Err("`<<` is a value; quote it".to_owned()),
        Content::Entries { entries, is_list: true } if entries.is_empty() => Scalar::Null.json(),
        Content::Entries { entries, .. } => {
            budget.count(name.len())?;
            return entries.iter().try_for_each(|(key, node)| {
                let dot = if name.is_empty() || key.starts_with('[') { "" } else { "." };
                flatten(node, format!("{name}{dot}{key}"), part, budget)
            });
        }
    };
    part.set(Property { name, json, origin: node.origin }, budget)
}
