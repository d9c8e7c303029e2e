//! Turns the PATTERN of MATCH_RECOGNIZE into an automaton without empty transitions.
//!
//! Each use of a variable is a position (Glushkov's construction), and bounded quantifiers are
//! unrolled. The successors of a position are in the order in which backtracking would try them.

use std::collections::BTreeSet;

use sqlparser::tokenizer::Span;

use super::relation::Budget;
use crate::error::{Result, fail};
use crate::parse::pattern::{Choice, Factor, Primary};
use crate::plan::{Automaton, Position};
use crate::rewrite::build::intern;

/// The uses of variables, with quantifiers unrolled.
const MAX_POSITIONS: usize = 2_000;
/// The successor that completes a match. It is no index of a position.
const ACCEPT: usize = usize::MAX;

pub(super) fn compile(pattern: &Choice, budget: &mut Budget) -> Result<Automaton> {
    let span = pattern[0][0].span;
    if may_be_empty(pattern) {
        return fail(span, "the pattern can match zero rows; use + instead of * or ?");
    }
    let mut builder = Builder { variables: Vec::new(), positions: Vec::new(), loops: 0, budget };
    let first = builder.choice(pattern, &[ACCEPT])?;
    let Builder { variables, mut positions, .. } = builder;
    for position in &mut positions {
        if let Some(at) = position.next.iter().position(|next| *next == ACCEPT) {
            // A match is preferred to the successors after it, so they are never tried.
            position.next.truncate(at);
            position.accepts = true;
        }
    }
    let is_simple = is_plain_sequence(pattern) && positions.iter().all(stops_at_match);
    Ok(Automaton { text: show(pattern), variables, first, positions, is_simple })
}

/// Whether the pattern is one sequence of variables, without alternatives or groups.
fn is_plain_sequence(pattern: &Choice) -> bool {
    let [sequence] = &pattern[..] else { return false };
    sequence.iter().all(|factor| matches!(factor.primary, Primary::Variable(_)))
}

/// Whether a match at this position is final. After a greedy quantifier, it could still grow.
fn stops_at_match(position: &Position) -> bool {
    !position.accepts || position.next.is_empty()
}

fn may_be_empty(choice: &Choice) -> bool {
    choice
        .iter()
        .any(|sequence| sequence.iter().all(|factor| factor.least == 0 || has_empty_body(factor)))
}

fn has_empty_body(factor: &Factor) -> bool {
    matches!(&factor.primary, Primary::Group(choice) if may_be_empty(choice))
}

fn show(choice: &Choice) -> String {
    let factor = |Factor { primary, least, most, reluctant, .. }: &Factor| {
        let primary = match primary {
            Primary::Variable(name) => name.value.clone(),
            Primary::Group(choice) => show(choice),
        };
        let quantifier = match (least, most) {
            (1, Some(1)) => return primary,
            (0, None) => "*".into(),
            (1, None) => "+".into(),
            (_, None) => format!("{{{least},}}"),
            (_, Some(most)) => format!("{{{least},{most}}}"),
        };
        primary + &quantifier + if *reluctant { "?" } else { "" }
    };
    let sequence = |factors: &Vec<Factor>| factors.iter().map(factor).collect::<Vec<_>>().join(" ");
    format!("({})", choice.iter().map(sequence).collect::<Vec<_>>().join(" | "))
}

/// Each method adds the positions of a part that `next` follows, and returns those that begin it.
struct Builder<'a> {
    variables: Vec<String>,
    positions: Vec<Position>,
    loops: usize,
    budget: &'a mut Budget,
}

impl Builder<'_> {
    fn choice(&mut self, choice: &Choice, next: &[usize]) -> Result<Vec<usize>> {
        let mut first = Vec::new();
        for sequence in choice {
            let mut factors = sequence.iter().rev();
            let own = factors.try_fold(next.to_vec(), |next, factor| self.factor(factor, &next))?;
            first = self.joined([&first, &own], sequence[0].span)?;
        }
        Ok(first)
    }

    /// Unrolls a quantifier from its end: `A{2,4}` is `A A (A A?)?`, and `A{2,}` is `A A+`.
    fn factor(&mut self, factor: &Factor, next: &[usize]) -> Result<Vec<usize>> {
        let Factor { span, least, most, .. } = *factor;
        if most != Some(1) && has_empty_body(factor) {
            return fail(span, "a repeated group can match zero rows; write (A | B)* for (A? B?)*");
        }
        let mut first = match most {
            Some(most) => self.optional_copies(factor, most.saturating_sub(least), next)?,
            None => self.repetition(factor, next)?,
        };
        // The body of a loop is one of the required copies.
        let required = if most.is_some() { least } else { least.saturating_sub(1) };
        for _ in 0..required {
            first = self.primary(factor, &first)?;
        }
        Ok(first)
    }

    /// Adds `count` copies of the body. Before each, the match may leave for `next`.
    fn optional_copies(
        &mut self,
        factor: &Factor,
        count: u64,
        next: &[usize],
    ) -> Result<Vec<usize>> {
        let mut first = next.to_vec();
        for _ in 0..count {
            let body = self.primary(factor, &first)?;
            first = self.enter_or_leave(factor, &body, next)?;
        }
        Ok(first)
    }

    /// Adds the body as a loop: `A*` if it is optional, otherwise `A+`.
    fn repetition(&mut self, factor: &Factor, next: &[usize]) -> Result<Vec<usize>> {
        // The body's successors include its own first positions, which are unknown until it is built.
        // A placeholder stands for them. Each loop has its own, counted down from `ACCEPT`, so it
        // collides with neither a position nor the placeholder of an enclosing loop.
        self.loops += 1;
        let placeholder = ACCEPT - self.loops;
        let body_start = self.positions.len();
        let body = self.primary(factor, &[placeholder])?;
        let successors = self.enter_or_leave(factor, &body, next)?;
        for index in body_start..self.positions.len() {
            let old = self.positions[index].next.clone();
            if let Some(at) = old.iter().position(|next| *next == placeholder) {
                let rest = [&successors, &old[at + 1..]].concat();
                self.positions[index].next = self.joined([&old[..at], &rest], factor.span)?;
            }
        }
        Ok(if factor.least == 0 { successors } else { body })
    }

    /// A greedy quantifier tries its `body` first, and a reluctant one tries `next` first.
    fn enter_or_leave(
        &mut self,
        factor: &Factor,
        body: &[usize],
        next: &[usize],
    ) -> Result<Vec<usize>> {
        let by_preference = if factor.reluctant { [next, body] } else { [body, next] };
        self.joined(by_preference, factor.span)
    }

    fn primary(&mut self, factor: &Factor, next: &[usize]) -> Result<Vec<usize>> {
        let name = match &factor.primary {
            Primary::Group(choice) => return self.choice(choice, next),
            Primary::Variable(name) => name,
        };
        if self.positions.len() == MAX_POSITIONS {
            let message = format!(
                "the pattern has more than {MAX_POSITIONS} variables with its quantifiers \
                 unrolled; use + and COUNT in DEFINE"
            );
            return fail(name.span, message);
        }
        self.budget.spend(1 + next.len(), name.span)?;
        let variable = intern(&mut self.variables, name.value.clone());
        self.positions.push(Position { variable, next: next.to_vec(), accepts: false });
        Ok(vec![self.positions.len() - 1])
    }

    /// Concatenates two lists of successors, and keeps the first occurrence of each position.
    /// Backtracking reaches a second one only after the first has failed, so it would fail too.
    fn joined(&mut self, lists: [&[usize]; 2], span: Span) -> Result<Vec<usize>> {
        let mut all = lists.concat();
        self.budget.spend(all.len(), span)?;
        let mut seen = BTreeSet::new();
        all.retain(|position| seen.insert(*position));
        Ok(all)
    }
}
