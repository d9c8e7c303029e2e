//! GROUP BY, with GROUPING SETS, ROLLUP and CUBE expanded to a list of sets (SQL:2016 part 2, 7.13).

use sqlparser::ast::Expr;

use super::dialect::subquery_id;
use super::reader::Reader;
use crate::error::{Result, fail};

/// The grouping sets of one GROUP BY, such as those of a CUBE of eight keys.
const MAX_SETS: usize = 256;

/// The keys of all sets together, each counted for every set that has it.
const MAX_MEMBERS: usize = 8192;

/// Each set lists positions in `Group::keys`.
type Sets = Vec<Vec<usize>>;

pub(crate) struct Group {
    pub(crate) keys: Vec<Expr>,
    /// At least one. A plain GROUP BY has one with all keys.
    pub(crate) sets: Sets,
}

impl Reader<'_> {
    pub(super) fn group(&mut self) -> Result<Group> {
        let mut keys = Vec::new();
        let mut sets = vec![Vec::new()];
        self.list(|reader| {
            let next = reader.sets(&mut keys)?;
            sets = reader.product(&sets, &next)?;
            Ok(())
        })?;
        Ok(Group { keys, sets })
    }

    fn sets(&mut self, keys: &mut Vec<Expr>) -> Result<Sets> {
        let mut sets = Sets::new();
        if self.skip("GROUPING SETS") {
            self.tuple(|reader| {
                sets.extend(reader.sets(keys)?);
                reader.check(sets.len(), members(&sets))
            })?;
        } else if self.sees("ROLLUP (") && self.skip("ROLLUP") {
            let parts = self.tuple(|reader| reader.set(keys))?;
            self.check(parts.len() + 1, members(&parts))?;
            sets.extend((0..=parts.len()).rev().map(|length| parts[..length].concat()));
        } else if self.sees("CUBE (") && self.skip("CUBE") {
            sets.push(Vec::new());
            for part in self.tuple(|reader| reader.set(keys))? {
                sets = self.product(&sets, &[part, Vec::new()])?;
            }
        } else {
            sets.push(self.set(keys)?);
        }
        Ok(sets)
    }

    /// One key, or any number of them in parentheses.
    fn set(&mut self, keys: &mut Vec<Expr>) -> Result<Vec<usize>> {
        let start = keys.len();
        if !self.skip("( )") {
            match *self.expr()? {
                Expr::Tuple(items) => keys.extend(items),
                Expr::Nested(key) if subquery_id(&key).is_none() => keys.push(*key),
                key => keys.push(key),
            }
        }
        Ok((start..keys.len()).collect())
    }

    fn product(&self, left: &[Vec<usize>], right: &[Vec<usize>]) -> Result<Sets> {
        self.check(
            left.len() * right.len(),
            members(left) * right.len() + members(right) * left.len(),
        )?;
        Ok(left.iter().flat_map(|a| right.iter().map(move |b| [&a[..], b].concat())).collect())
    }

    fn check(&self, sets: usize, members: usize) -> Result<()> {
        if sets > MAX_SETS || members > MAX_MEMBERS {
            let limits = format!("{MAX_SETS} grouping sets, or {MAX_MEMBERS} keys in all of them");
            return fail(self.span(), format!("GROUP BY has more than {limits}"));
        }
        Ok(())
    }
}

fn members(sets: &[Vec<usize>]) -> usize {
    sets.iter().map(Vec::len).sum()
}
