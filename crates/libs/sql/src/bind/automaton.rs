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
/// The successor that completes a match. Those just below it stand for unfinished loops.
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
    let is_variable = |factor: &Factor| matches!(factor.primary, Primary::Variable(_));
    let is_simple = matches!(&pattern[..], [sequence] if sequence.iter().all(is_variable))
        && positions.iter().all(|position| !position.accepts || position.next.is_empty());
    Ok(Automaton { text: show(pattern), variables, first, positions, is_simple })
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

    fn factor(&mut self, factor: &Factor, next: &[usize]) -> Result<Vec<usize>> {
        let Factor { span, mut least, most, reluctant, .. } = *factor;
        if most != Some(1) && has_empty_body(factor) {
            return fail(span, "a repeated group can match zero rows; write (A | B)* for (A? B?)*");
        }
        let or_leave = |builder: &mut Self, again: &[usize]| {
            builder.joined(if reluctant { [next, again] } else { [again, next] }, span)
        };
        let mut first = next.to_vec();
        if let Some(most) = most {
            for _ in least..most {
                let again = self.primary(factor, &first)?;
                first = or_leave(self, &again)?;
            }
        } else {
            // The body's successors are known only once it is built, so `back` stands for them
            // until then.
            self.loops += 1;
            let start = self.positions.len();
            let back = ACCEPT - self.loops;
            let again = self.primary(factor, &[back])?;
            let after = or_leave(self, &again)?;
            for index in start..self.positions.len() {
                let old = self.positions[index].next.clone();
                if let Some(at) = old.iter().position(|next| *next == back) {
                    let rest = [&after, &old[at + 1..]].concat();
                    self.positions[index].next = self.joined([&old[..at], &rest], span)?;
                }
            }
            first = if least == 0 { after } else { again };
            least = least.saturating_sub(1);
        }
        (0..least).try_fold(first, |next, _| self.primary(factor, &next))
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

    /// Both lists, without the repetitions that could only fail again.
    fn joined(&mut self, lists: [&[usize]; 2], span: Span) -> Result<Vec<usize>> {
        let mut all = lists.concat();
        self.budget.spend(all.len(), span)?;
        let mut seen = BTreeSet::new();
        all.retain(|position| seen.insert(*position));
        Ok(all)
    }
}
