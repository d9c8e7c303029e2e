//! Splits a script into statements, also if it is incomplete or wrong.

/// One statement of a script.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece<'a> {
    /// The text, without the semicolon.
    pub text: &'a str,
    /// Where the text starts in the script, in bytes.
    pub offset: usize,
    /// Whether a semicolon follows.
    pub complete: bool,
}

/// Splits a script at the semicolons outside of quotes and comments.
///
/// Empty statements are left out, and so are the spaces and comments around a statement. An
/// unfinished quote or `/*` comment belongs to the last piece. A statement set is one piece, up to its END.
pub fn split(script: &str) -> Vec<Piece<'_>> {
    let mut pieces: Vec<Piece<'_>> = Vec::new();
    let mut in_set = false;
    for Piece { text, offset, complete } in cut(script) {
        let set = if in_set { pieces.pop() } else { None };
        let start = set.map_or(offset, |set| set.offset);
        in_set = if in_set { !text.eq_ignore_ascii_case("END") } else { opens_set(text) };
        let text = &script[start..offset + text.len()];
        pieces.push(Piece { text, offset: start, complete: complete && !in_set });
    }
    pieces
}

fn opens_set(text: &str) -> bool {
    let words: Vec<_> = text.split_whitespace().take(3).map(str::to_uppercase).collect();
    words.windows(2).any(|pair| pair == ["STATEMENT", "SET"])
}

fn cut(script: &str) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    let mut start = None;
    let mut end = 0;
    let mut at = 0;
    let piece = |offset, end, complete| Piece { text: &script[offset..end], offset, complete };
    while let Some(first) = script[at..].chars().next() {
        let rest = &script[at..];
        let (length, counts) = match first {
            ';' => {
                pieces.extend(start.take().map(|start| piece(start, end, true)));
                (1, false)
            }
            '\'' | '"' | '`' => (rest[1..].find(first).map_or(rest.len(), |n| n + 2), true),
            _ if rest.starts_with("--") => (rest.find('\n').unwrap_or(rest.len()), false),
            _ if rest.starts_with("/*") => {
                rest[2..].find("*/").map_or((rest.len(), true), |n| (n + 4, false))
            }
            _ => (first.len_utf8(), !first.is_whitespace()),
        };
        if counts {
            start.get_or_insert(at);
            end = at + length;
        }
        at += length;
    }
    pieces.extend(start.map(|start| piece(start, end, false)));
    pieces
}
