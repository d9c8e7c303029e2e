//! A problem's entry in the runbook, as an operator reads it.

use std::collections::VecDeque;

use quorate::pb::cluster::v1::ProblemCode;

const RUNBOOK: &str = include_str!("../../../docs/operations/runbook.md");

#[derive(Default)]
pub(super) struct Entry {
    text: &'static str,
    /// The blocks of commands that were not typed yet.
    pub(super) blocks: VecDeque<&'static str>,
}

impl Entry {
    /// The entry that the problem links to.
    pub(super) fn of(code: ProblemCode) -> Self {
        let mut entries = RUNBOOK.split("\n### ").filter_map(|entry| entry.split_once('\n'));
        let link = |heading: &str| format!("docs/operations/runbook.md#{}", heading.to_lowercase());
        let found = entries.find(|(heading, _)| link(heading) == code.runbook());
        let (_, text) = found.unwrap_or_else(|| panic!("there is no {}", code.runbook()));
        let name = format!("problem `{}`", code.name());
        for part in ["**Meaning**", &name, code.severity().name(), "**Impact.**", "**Action.**"] {
            assert!(text.contains(part), "{} lacks {part}", code.runbook());
        }
        let blocks = text.split("```sh\n").skip(1).filter_map(|block| block.split("\n```").next());
        Self { text, blocks: blocks.collect() }
    }

    /// The first command in its sentences and tables that has these words.
    pub(super) fn choice(&self, words: &str) -> &'static str {
        let prose = self.text.split("```").step_by(2);
        let mut spans = prose.flat_map(|prose| prose.split('`').skip(1).step_by(2));
        let found = spans.find(|span| span.starts_with("quorate ") && span.contains(words));
        found.unwrap_or_else(|| panic!("no command has {words:?} in {}", self.text))
    }
}
