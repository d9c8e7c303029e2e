//! LIKE and regular expressions, with bounded work for each call.

use regex_automata::meta::Regex;
use regex_automata::nfa::thompson::{NFA, WhichCaptures};
use regex_syntax::ast::{self, Ast, ClassSetItem, Flag};

use super::input::Input;
use super::scalar::{Argument, Outcome, excerpt, failure, string, string_or_null};
use super::strings::append;
use super::tree::{Expr, Resolved, constant, constant_text, metered};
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
    let constants: Option<Vec<_>> =
        a[1..].iter().map(|expr| constant(expr).filter(|value| !value.null())).collect();
    let Some(constants) = constants else {
        return metered(Type::Boolean, |a, row| {
            row.spend(8 * a[1].str().len())?;
            is_like(a[0].str(), &segments(&a[1..])?, row).map(Value::Bool)
        });
    };
    let pattern = segments(&constants).map_err(|error| error.to_string())?;
    metered(Type::Boolean, move |a, row| is_like(a[0].str(), &pattern, row).map(Value::Bool))
}

/// Takes the pattern and its optional escape character.
fn segments(a: &[&Value]) -> Outcome<Vec<Segment>> {
    if a[0].str().len() > MAX_PATTERN_BYTES {
        return Err(failure(format!("the pattern has more than {MAX_PATTERN_BYTES} bytes")));
    }
    let escape = a.get(1).map(|escape| escape.str().parse::<char>()).transpose();
    let escape = escape.map_err(|_| failure("ESCAPE expects one character"))?;
    let (mut all, mut segment, mut text) = (Vec::new(), Vec::new(), String::new());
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
    type Output = ();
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

    fn finish(self) -> Result<(), String> {
        if self.ignores_case && (self.unicode > 0 || self.characters > MAX_FOLDED_CHARACTERS) {
            return Err("ignores the case of a Unicode class or a large class; use LOWER".into());
        } else if self.unicode > MAX_UNICODE_CLASSES {
            return Err(format!("has more than {MAX_UNICODE_CLASSES} Unicode classes"));
        }
        Ok(())
    }
}

/// A regular expression, and its work for one byte of text. It finds its groups only if it `extracts`.
fn compile(pattern: &Expr, extracts: bool) -> Result<(Regex, usize), String> {
    let pattern = constant_text(pattern);
    let refuse = |why: &str| format!("the pattern {} {why}", excerpt(pattern));
    if pattern.len() > MAX_PATTERN_BYTES {
        return Err(refuse(&format!("has more than {MAX_PATTERN_BYTES} bytes")));
    }
    let translated = translate(pattern);
    let malformed = |why: String| refuse(&format!("is malformed: {why}"));
    let syntax =
        ast::parse::ParserBuilder::new().nest_limit(MAX_NESTING).build().parse(&translated);
    let syntax = syntax.map_err(|error| malformed(error.kind().to_string()))?;
    ast::visit(&syntax, Classes::default()).map_err(|why| refuse(&why))?;
    let tree = regex_syntax::hir::translate::Translator::new().translate(&translated, &syntax);
    let tree = tree.map_err(|error| malformed(error.kind().to_string()))?;
    let groups = tree.properties().explicit_captures_len();
    if groups > MAX_GROUPS {
        return Err(refuse(&format!("has more than {MAX_GROUPS} groups")));
    }
    let limit = Some(MAX_AUTOMATON_BYTES);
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
        (Ok(regex), Ok(automaton)) if automaton.states().len() * groups <= MAX_CAPTURE_SLOTS => {
            Ok((regex, automaton.states().len() * (1 + groups / 4)))
        }
        _ => Err(refuse("is too large; use fewer repetitions")),
    }
}

pub(super) fn regexp(a: &mut [Expr]) -> Resolved {
    let (regex, states) = compile(&a[1], false)?;
    metered(Type::Boolean, move |a, row| {
        spend(row, a[0].str().len(), states)?;
        Ok(Value::Bool(regex.is_match(a[0].str())))
    })
}

pub(super) fn regexp_extract(a: &mut [Expr]) -> Resolved {
    let (regex, states) = compile(&a[1], true)?;
    metered(Type::String, move |a, row| {
        let text = a[0].str();
        spend(row, text.len(), states)?;
        let mut groups = regex.create_captures();
        regex.captures(text, &mut groups);
        let index = u8::try_from(a.get(2).map_or(0, |index| index.int())).ok();
        string_or_null(index.and_then(|index| text.get(groups.get_group(index.into())?.range())))
    })
}

pub(super) fn regexp_replace(a: &mut [Expr]) -> Resolved {
    let (regex, states) = compile(&a[1], false)?;
    metered(Type::String, move |a, row| {
        let text = a[0].str();
        let (mut out, mut copied, mut searched) = (String::new(), 0, text.len());
        spend(row, searched, states)?;
        for found in regex.find_iter(text) {
            append(&mut out, &text[copied..found.start()])?;
            append(&mut out, a[2].str())?;
            copied = found.end();
            // Each search can read to the end of the text, however early its match is.
            searched += text.len() - copied;
            check_steps(searched, states)?;
            row.spend((text.len() - copied) * states)?;
        }
        string(out + &text[copied..])
    })
}
