//! LIKE, SIMILAR TO and regular expressions, with bounded work for each call.

use std::ops::Range;

use regex_automata::Input as Haystack;
use regex_automata::meta::Regex;
use regex_automata::nfa::thompson::{NFA, WhichCaptures};
use regex_syntax::ast::{self, Ast, ClassSetItem, Flag};

use super::input::Input;
use super::list::list;
use super::scalar::{
    Argument, Outcome, check_size, count, excerpt, failure, string, string_or_null,
};
use super::strings::append;
use super::tree::{Expr, Resolved, compiling};
use crate::value::{Type, Value};

const MAX_PATTERN_BYTES: usize = 1024;
const MAX_AUTOMATON_BYTES: usize = 128 << 10;
const MAX_GROUPS: usize = 32;
const MAX_NESTING: u32 = 32;

/// Building one can take a millisecond.
const MAX_UNICODE_CLASSES: usize = 16;

/// The characters in all ranges of a pattern that ignores case. Each is folded on its own.
const MAX_FOLDED_CHARACTERS: usize = 4096;

/// States times groups of a pattern whose groups are extracted. A search needs 32 bytes for each.
const MAX_CAPTURE_SLOTS: usize = 16 << 10;

/// The most steps of one call in the worst case: bytes of the text times the size of the pattern.
const MAX_STEPS: usize = 1 << 26;

/// The work of compiling a regular expression: for each byte, for each state, and for a Unicode class.
const BYTE_TICKS: usize = 1 << 10;
const STATE_TICKS: usize = 1 << 10;
const CLASS_TICKS: usize = 1 << 18;

fn check_steps(text_bytes: usize, pattern_size: usize) -> Outcome<()> {
    if text_bytes.saturating_mul(pattern_size) > MAX_STEPS {
        return Err(failure("matching takes too many steps; shorten the text or the pattern"));
    }
    Ok(())
}

fn spend(row: &Input<'_>, text_bytes: usize, pattern_size: usize) -> Outcome<()> {
    check_steps(text_bytes, pattern_size)?;
    row.spend(text_bytes * pattern_size)
}

/// What is between two `%`: texts, with one `_` between each two.
type Segment = Vec<String>;

pub(super) fn like(a: &mut [Expr]) -> Resolved {
    compiling(a, 1..3, Type::Boolean, segments, |pattern, a, row| {
        is_like(a[0].str(), pattern, row).map(Value::Bool)
    })
}

/// Takes the pattern and its optional escape character, checks the one and returns the other.
fn escape(a: &[&Value]) -> Outcome<Option<char>> {
    if a[0].str().len() > MAX_PATTERN_BYTES {
        return Err(failure(format!("the pattern has more than {MAX_PATTERN_BYTES} bytes")));
    }
    let escape = a.get(1).map(|escape| escape.str().parse::<char>()).transpose();
    escape.map_err(|_| failure("ESCAPE expects one character"))
}

fn segments(a: &[&Value], row: &Input<'_>) -> Outcome<Vec<Segment>> {
    let escape = escape(a)?;
    row.spend(8 * a[0].str().len())?;
    let mut all = Vec::new();
    let mut segment = Vec::new();
    let mut text = String::new();
    let mut pattern = a[0].str().chars();
    while let Some(c) = pattern.next() {
        if Some(c) == escape {
            let next = pattern.next().filter(|next| ['%', '_', c].contains(next));
            text.push(next.ok_or_else(|| {
                failure(format!("expected %, _ or {c} after the escape character"))
            })?);
        } else if c == '_' || c == '%' {
            segment.push(std::mem::take(&mut text));
            if c == '%' {
                all.push(std::mem::take(&mut segment));
            }
        } else {
            text.push(c);
        }
    }
    segment.push(text);
    all.push(segment);
    Ok(all)
}

/// The text after a segment that matches at its start.
fn after<'a>(text: &'a str, segment: &[String]) -> Option<&'a str> {
    let rest = text.strip_prefix(&segment[0])?;
    segment[1..].iter().try_fold(rest, |rest, part| rest.strip_prefix(|_| true)?.strip_prefix(part))
}

fn is_like(text: &str, pattern: &[Segment], row: &Input<'_>) -> Outcome<bool> {
    let Some(mut rest) = after(text, &pattern[0]) else { return Ok(false) };
    let [_, middle @ .., last] = pattern else { return Ok(rest.is_empty()) };
    // The earliest match of a segment leaves the most to the others, so no backtracking is needed.
    for segment in middle {
        let found = if let [part] = segment.as_slice() {
            rest.split_once(part).map(|(_, rest)| rest)
        } else {
            spend(row, rest.len(), segment.len())?;
            rest.char_indices().find_map(|(at, _)| after(&rest[at..], segment))
        };
        let Some(found) = found else { return Ok(false) };
        rest = found;
    }
    let start = last[1..]
        .iter()
        .try_rfold(rest, |rest, part| rest.strip_suffix(part)?.strip_suffix(|_| true));
    Ok(start.is_some_and(|start| start.ends_with(&last[0])))
}

/// Makes `\d`, `\s`, `\w` and `\b` mean ASCII, as in Java.
fn translate(pattern: &str) -> String {
    let mut out = String::new();
    let mut class_start = None;
    let mut chars = pattern.chars();
    while let Some(c) = chars.next() {
        let in_class = class_start.is_some();
        if c == '\\'
            && let Some(next) = chars.next()
        {
            let negation = if next.is_uppercase() { "^" } else { "" };
            out += &match next {
                'd' | 'D' => format!("[{negation}0-9]"),
                's' | 'S' => format!("[{negation}[:space:]]"),
                'w' | 'W' => format!("[{negation}[:word:]]"),
                'b' | 'B' if !in_class => format!("(?-u:\\{next})"),
                '<' | '>' => next.into(),
                _ => format!("\\{next}"),
            };
            continue;
        }
        if c == '[' {
            class_start = Some(out.len());
        } else if c == ']' {
            // As the first member of a class it stands for itself.
            class_start = class_start.filter(|start| matches!(&out[*start..], "[" | "[^"));
        }
        out.push(c);
    }
    out
}

/// What makes a pattern slow to compile, however small its automaton is.
#[derive(Default)]
struct Classes {
    ignores_case: bool,
    unicode: usize,
    /// The characters in ranges, and in negated classes inside other classes.
    characters: usize,
}

impl ast::Visitor for Classes {
    /// The number of Unicode classes.
    type Output = usize;
    type Err = String;

    fn visit_pre(&mut self, node: &Ast) -> Result<(), String> {
        let flags = match node {
            Ast::Flags(set) => Some(&set.flags),
            Ast::Group(group) => group.flags(),
            _ => None,
        };
        self.ignores_case |=
            flags.and_then(|of| of.flag_state(Flag::CaseInsensitive)) == Some(true);
        self.unicode += usize::from(matches!(node, Ast::ClassUnicode(_) | Ast::ClassPerl(_)));
        Ok(())
    }

    fn visit_class_set_item_pre(&mut self, item: &ClassSetItem) -> Result<(), String> {
        self.unicode +=
            usize::from(matches!(item, ClassSetItem::Unicode(_) | ClassSetItem::Perl(_)));
        self.characters += match item {
            ClassSetItem::Range(range) => range.end.c as usize - range.start.c as usize,
            ClassSetItem::Ascii(class) if class.negated => char::MAX as usize,
            ClassSetItem::Bracketed(class) if class.negated => char::MAX as usize,
            _ => 0,
        };
        Ok(())
    }

    fn finish(self) -> Result<usize, String> {
        if self.ignores_case && (self.unicode > 0 || self.characters > MAX_FOLDED_CHARACTERS) {
            return Err("ignores the case of a Unicode class or a large class; use LOWER".into());
        } else if self.unicode > MAX_UNICODE_CLASSES {
            return Err(format!("has more than {MAX_UNICODE_CLASSES} Unicode classes"));
        }
        Ok(self.unicode)
    }
}

/// A compiled regular expression.
pub(super) struct Pattern {
    regex: Regex,
    /// The work for one byte of text.
    states: usize,
    /// Whether it is plain text, so that a search reads nothing beyond its match.
    is_literal: bool,
}

impl Pattern {
    /// The pattern finds its groups only if it `extracts`.
    pub(super) fn new(pattern: &str, extracts: bool, row: &Input<'_>) -> Outcome<Self> {
        let refuse = |why: &str| failure(format!("the pattern {} {why}", excerpt(pattern)));
        if pattern.len() > MAX_PATTERN_BYTES {
            return Err(refuse(&format!("has more than {MAX_PATTERN_BYTES} bytes")));
        }
        let translated = translate(pattern);
        let malformed = |why: String| refuse(&format!("is malformed: {why}"));
        let syntax =
            ast::parse::ParserBuilder::new().nest_limit(MAX_NESTING).build().parse(&translated);
        let syntax = syntax.map_err(|error| malformed(error.kind().to_string()))?;
        let classes = ast::visit(&syntax, Classes::default()).map_err(|why| refuse(&why))?;
        row.spend((16 + pattern.len()) * BYTE_TICKS + classes * CLASS_TICKS)?;
        let tree = regex_syntax::hir::translate::Translator::new().translate(&translated, &syntax);
        let tree = tree.map_err(|error| malformed(error.kind().to_string()))?;
        let groups = tree.properties().explicit_captures_len();
        if groups > MAX_GROUPS {
            return Err(refuse(&format!("has more than {MAX_GROUPS} groups")));
        }
        let limit = Some(MAX_AUTOMATON_BYTES);
        // This automaton is built only to count its states, which bound the work of a search.
        let automaton =
            NFA::compiler().configure(NFA::config().nfa_size_limit(limit)).build_from_hir(&tree);
        let groups = if extracts { groups } else { 0 };
        let config = Regex::config()
            .which_captures(if extracts { WhichCaptures::All } else { WhichCaptures::Implicit })
            // A query changes its thread, and must not leave a cache on each.
            .pool_capacity(1)
            .nfa_size_limit(limit)
            .onepass_size_limit(limit)
            .hybrid_cache_capacity(MAX_AUTOMATON_BYTES);
        match (Regex::builder().configure(config).build_from_hir(&tree), automaton) {
            (Ok(regex), Ok(automaton))
                if automaton.states().len() * groups <= MAX_CAPTURE_SLOTS =>
            {
                row.spend(automaton.states().len() * STATE_TICKS)?;
                let states = automaton.states().len() * (1 + groups / 4);
                Ok(Self { regex, states, is_literal: tree.properties().is_literal() })
            }
            _ => Err(refuse("is too large; use fewer repetitions")),
        }
    }

    fn first(&self, text: &str, row: &Input<'_>) -> Outcome<Option<Range<usize>>> {
        spend(row, text.len(), self.states)?;
        Ok(self.regex.find(text).map(|found| found.range()))
    }

    /// Visits the matches while `visit` returns true. As in Java, an empty match can directly follow
    /// another match.
    fn each(
        &self,
        text: &str,
        row: &Input<'_>,
        mut visit: impl FnMut(Range<usize>) -> Outcome<bool>,
    ) -> Outcome<()> {
        let mut start = 0;
        let mut searched = 0;
        while start <= text.len() {
            // Each search can read to the end of the text, however early its match is.
            let rest = if self.is_literal && start > 0 { 1 } else { text.len() - start };
            searched += rest;
            check_steps(searched, self.states)?;
            row.spend(16 + rest * self.states)?;
            let Some(found) = self.regex.find(Haystack::new(text).range(start..)) else { break };
            let next = text[found.end()..].chars().next().map_or(1, char::len_utf8);
            start = found.end() + if found.is_empty() { next } else { 0 };
            if !visit(found.range())? {
                break;
            }
        }
        Ok(())
    }

    /// A group of the first match within the range.
    fn group(&self, text: &str, range: Range<usize>, index: i64) -> Outcome {
        let mut groups = self.regex.create_captures();
        self.regex.captures(Haystack::new(text).range(range), &mut groups);
        let index = u8::try_from(index).ok();
        string_or_null(index.and_then(|index| text.get(groups.get_group(index.into())?.range())))
    }

    /// At most so many texts between the matches.
    pub(super) fn split<'a>(
        &self,
        text: &'a str,
        most: usize,
        row: &Input<'_>,
    ) -> Outcome<Vec<&'a str>> {
        let mut parts = Vec::new();
        let mut copied = 0;
        self.each(text, row, |found| {
            parts.extend((found.end > 0).then(|| &text[copied..found.start]));
            copied = found.end;
            check_size(8 * parts.len()).map(|()| parts.len() + 1 < most)
        })?;
        parts.push(&text[copied..]);
        Ok(parts)
    }
}

/// A function of a text and a regular expression.
fn matching(
    a: &[Expr],
    ty: Type,
    extracts: bool,
    code: fn(&Pattern, &[&Value], &Input<'_>) -> Outcome,
) -> Resolved {
    compiling(a, 1..2, ty, move |given, row| Pattern::new(given[0].str(), extracts, row), code)
}

fn is_match(pattern: &Pattern, a: &[&Value], row: &Input<'_>) -> Outcome {
    spend(row, a[0].str().len(), pattern.states)?;
    Ok(Value::Bool(pattern.regex.is_match(a[0].str())))
}

pub(super) fn regexp(a: &mut [Expr]) -> Resolved {
    matching(a, Type::Boolean, false, is_match)
}

pub(super) fn regexp_extract(a: &mut [Expr]) -> Resolved {
    matching(a, Type::String, true, |pattern, a, row| {
        let text = a[0].str();
        spend(row, text.len(), pattern.states)?;
        pattern.group(text, 0..text.len(), a.get(2).map_or(0, |index| index.int()))
    })
}

/// NULL if the pattern lacks the group, which is 1 by default.
pub(super) fn regexp_extract_all(a: &mut [Expr]) -> Resolved {
    matching(a, Type::Array(Type::String.into()), true, |pattern, a, row| {
        let text = a[0].str();
        let index = a.get(2).map_or(1, |index| index.int());
        if !(0..pattern.regex.captures_len() as i64).contains(&index) {
            return Ok(Value::Null);
        }
        let mut groups = Vec::new();
        pattern.each(text, row, |found| {
            row.spend(64 + found.len() * pattern.states)?;
            groups.push(pattern.group(text, found, index));
            check_size(8 * groups.len()).map(|()| true)
        })?;
        list(groups)
    })
}

pub(super) fn regexp_count(a: &mut [Expr]) -> Resolved {
    matching(a, Type::Int, false, |pattern, a, row| {
        let mut matches = 0;
        pattern.each(a[0].str(), row, |_| {
            matches += 1;
            Ok(true)
        })?;
        count(matches)
    })
}

pub(super) fn regexp_instr(a: &mut [Expr]) -> Resolved {
    matching(a, Type::Int, false, |pattern, a, row| {
        let text = a[0].str();
        count(pattern.first(text, row)?.map_or(0, |found| text[..found.start].chars().count() + 1))
    })
}

pub(super) fn regexp_substr(a: &mut [Expr]) -> Resolved {
    matching(a, Type::String, false, |pattern, a, row| {
        string_or_null(pattern.first(a[0].str(), row)?.map(|found| &a[0].str()[found]))
    })
}

pub(super) fn regexp_replace(a: &mut [Expr]) -> Resolved {
    matching(a, Type::String, false, |pattern, a, row| {
        let text = a[0].str();
        let mut out = String::new();
        let mut copied = 0;
        pattern.each(text, row, |found| {
            append(&mut out, &text[copied..found.start])?;
            copied = found.end;
            append(&mut out, a[2].str()).map(|()| true)
        })?;
        string(out + &text[copied..])
    })
}

pub(super) fn similar(a: &mut [Expr]) -> Resolved {
    let compile = |given: &[&Value], row: &Input<'_>| Pattern::new(&as_regex(given)?, false, row);
    compiling(a, 1..3, Type::Boolean, compile, is_match)
}

/// The pattern of SIMILAR TO (SQL:2016 §8.6). As in Flink, a period stands for any character too.
fn as_regex(a: &[&Value]) -> Outcome<String> {
    let escape = escape(a)?;
    let mut out = String::new();
    let mut rest = a[0].str();
    let mut in_class = false;
    while let Some(mut c) = rest.chars().next() {
        rest = &rest[c.len_utf8()..];
        let is_escaped = Some(c) == escape;
        if is_escaped {
            c = rest
                .chars()
                .next()
                .ok_or_else(|| failure(format!("expected a character after {c}")))?;
            rest = &rest[c.len_utf8()..];
        }
        let named = rest.strip_prefix(':').and_then(|rest| rest.split_once(":]"));
        match (c, in_class, named) {
            _ if is_escaped => regex_syntax::escape_into(&c.to_string(), &mut out),
            ('[', true, Some((name, after))) => {
                out += &match name.to_lowercase().as_str() {
                    "space" => " ".into(),
                    "whitespace" => "[:space:]".into(),
                    name => format!("[:{name}:]"),
                };
                rest = after;
            }
            ('\\' | '$', ..) | ('^', false, _) | ('[' | '&' | '~', true, _) => {
                out.extend(['\\', c])
            }
            ('%', false, _) => out += ".*",
            ('_', false, _) => out.push('.'),
            _ => {
                in_class = c == '[' || in_class && c != ']';
                out.push(c);
            }
        }
    }
    Ok(format!("(?s)^(?:{out})$"))
}
