//! Rows of JSON as aligned columns. Control characters are escaped, and numbers keep their digits.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use unicode_width::{UnicodeWidthChar as _, UnicodeWidthStr as _};

use crate::cli::output::printable;
use quorate_proto::sql::v1::{Column, Header};

/// The space between two columns.
const GAP: &str = "  ";

/// The most that a column is widened; a longer cell shifts the rest of its line.
const WIDTH_MAX: usize = 200;

/// The least that a column is narrowed to.
const WIDTH_MIN: usize = 8;

/// The layout of a table.
#[derive(Clone, Debug, Default)]
pub(super) struct Grid {
    columns: Vec<Column>,
    /// The heading of each column.
    names: Vec<String>,
    widths: Vec<usize>,
}

impl Grid {
    pub(super) fn new(Header { columns, titles, .. }: &Header) -> Self {
        let heading = |Column { name, .. }: &Column| printable(titles.get(name).unwrap_or(name));
        let names = columns.iter().map(heading).collect();
        let mut grid = Self { columns: columns.clone(), names, widths: vec![0; columns.len()] };
        grid.widen(&grid.names());
        grid
    }

    pub(super) fn names(&self) -> Vec<String> {
        self.names.clone()
    }

    /// The text of each column of a row.
    pub(super) fn cells(&self, json: &str) -> Vec<String> {
        let fields: BTreeMap<String, &RawValue> = serde_json::from_str(json).unwrap_or_default();
        let cell = |column: &Column| match fields.get(&column.name).map(|value| value.get()) {
            None | Some("null") => "NULL".to_owned(),
            Some(json) => {
                printable(serde_json::from_str::<String>(json).as_deref().unwrap_or(json))
            }
        };
        self.columns.iter().map(cell).collect()
    }

    /// Makes space for a row, and returns whether the layout changed.
    pub(super) fn widen(&mut self, cells: &[String]) -> bool {
        let before = self.width();
        for (width, cell) in self.widths.iter_mut().zip(cells) {
            *width = cell.width().min(WIDTH_MAX).max(*width);
        }
        self.width() != before
    }

    /// A row without trailing spaces, with numbers aligned to the right.
    pub(super) fn line(&self, cells: &[String]) -> String {
        let mut line = String::new();
        for ((column, width), cell) in self.columns.iter().zip(&self.widths).zip(cells) {
            let padding = " ".repeat(width.saturating_sub(cell.width()));
            let name = column.r#type.split('(').next();
            match name {
                Some("INT" | "BIGINT" | "DOUBLE" | "DECIMAL") => line.extend([&padding, cell, GAP]),
                _ => line.extend([cell, &padding, GAP]),
            }
        }
        line.trim_end().to_owned()
    }

    /// The header and the rows within a width. The widest columns are cut first.
    pub(super) fn fitted(&self, rows: &[Vec<String>], width: usize) -> Vec<String> {
        let mut narrow = self.clone();
        for limit in (WIDTH_MIN..WIDTH_MAX).rev() {
            if narrow.width() > width {
                narrow.widths.iter_mut().for_each(|width| *width = limit.min(*width));
            }
        }
        let line = |cells: &Vec<String>| {
            let cells = cells.iter().zip(&narrow.widths).map(|(cell, width)| cut(cell, *width));
            cut(&narrow.line(&cells.collect::<Vec<_>>()), width)
        };
        [self.names()].iter().chain(rows).map(line).collect()
    }

    fn width(&self) -> usize {
        self.widths.iter().sum::<usize>() + GAP.len() * self.widths.len().saturating_sub(1)
    }
}

/// Text within a width, with an ellipsis if it was longer.
pub(super) fn cut(text: &str, width: usize) -> String {
    if text.width() <= width {
        return text.to_owned();
    }
    let mut used = 0;
    let fits = |c: &char| {
        used += c.width().unwrap_or(0);
        used < width
    };
    text.chars().take_while(fits).chain(['…']).collect()
}
