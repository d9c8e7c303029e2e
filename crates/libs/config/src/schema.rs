//! Validation with JSON Schema, for schemas and documents that are not trusted.
//!
//! It never reads a file or the network. The validator cannot be interrupted, so `bounds` rejects
//! input that would take too long before the validator sees it. `numbers` corrects its comparisons.

mod bounds;
mod numbers;
#[cfg(test)]
mod tests;

use std::fmt;

use boon::{
    CompileError, Compiler, ErrorKind, SchemaIndex, Schemas, SchemeUrlLoader, ValidationError,
};
use serde_json::Value;

use crate::{error::Fault, format::Format};

/// The address of a schema in the validator's messages.
const ADDRESS: &str = "quorate:///schema";

/// A JSON Schema of draft 4, 6, 7, 2019-09 or, by default, 2020-12.
pub struct Schema {
    root: Value,
    patterns: bounds::Patterns,
    compiled: Schemas,
    index: SchemaIndex,
}

impl Schema {
    /// Compiles a schema from JSON.
    ///
    /// # Errors
    /// If it is no schema, refers to anything but its own parts by JSON Pointer, or exceeds the limits
    /// in `docs/reference/config.md`. The path points into the schema.
    pub fn parse(text: &str) -> Result<Self, Fault> {
        let mut root = Format::Json.parse_exact(text)?;
        numbers::normalize(&mut root)?;
        let patterns = bounds::check_schema(&root)?;
        let (compiled, index) = compile(&root)?;
        Ok(Self { root, patterns, compiled, index })
    }

    /// Validates a document, which should come from [`Format::parse_exact`]. Numbers are compared
    /// exactly; a float stands for its shortest decimal text.
    ///
    /// # Errors
    /// The first violation, or that the validation would be too much work.
    pub fn validate(&self, document: &Value) -> Result<(), Fault> {
        let mut document = document.clone();
        numbers::normalize(&mut document)?;
        let verdicts = bounds::check_work(&self.root, &self.patterns, &document)?;
        let Some(corrected) = verdicts.corrected(&self.root) else {
            let validated = self.compiled.validate(&document, self.index);
            return validated.map_err(|error| first_fault(&error));
        };
        let (compiled, index) = compile(&corrected)?;
        compiled.validate(&document, index).map_err(|error| {
            let fault = first_fault(&error);
            let reference = first_cause(&error).schema_url.trim_start_matches(|c| c != '#');
            let schema = bounds::resolve(&corrected, reference).map(|(_, schema)| schema);
            let expected = schema.and_then(|schema| schema[numbers::EXPECTED].as_str());
            match expected.zip(document.pointer(&fault.path)) {
                Some((want, got)) => Fault::at(fault.path, format!("want {want}, but got {got}")),
                None => fault,
            }
        })
    }

    /// Validates a document against a schema of the program itself, without the limit on work and
    /// without exact comparisons of numbers. The caller must bound the document's size.
    ///
    /// # Errors
    /// The first violation.
    pub fn validate_unbounded(&self, document: &Value) -> Result<(), Fault> {
        self.compiled.validate(document, self.index).map_err(|error| first_fault(&error))
    }
}

fn compile(root: &Value) -> Result<(Schemas, SchemaIndex), Fault> {
    let mut compiler = Compiler::new();
    // The default loader reads files; this one knows no scheme.
    compiler.use_loader(Box::new(SchemeUrlLoader::new()));
    let mut compiled = Schemas::new();
    compiler.add_resource(ADDRESS, root.clone()).map_err(Fault::new)?;
    let index = compiler.compile(ADDRESS, &mut compiled).map_err(|error| match error {
        CompileError::ValidationError { src, .. } => first_fault(&src),
        error => Fault::new(format!("{error:#}")),
    })?;
    Ok((compiled, index))
}

fn first_fault(error: &ValidationError<'_, '_>) -> Fault {
    let cause = first_cause(error);
    Fault::at(cause.instance_location.to_string(), &cause.kind)
}

/// Formats nothing, because there may be very many alternatives.
fn first_cause<'e, 's, 'v>(error: &'e ValidationError<'s, 'v>) -> &'e ValidationError<'s, 'v> {
    let mut causes = error.causes.iter().map(first_cause);
    let cause = match error.kind {
        // The alternative that matches furthest is most likely the intended one.
        ErrorKind::AnyOf | ErrorKind::OneOf(_) => {
            causes.rev().max_by_key(|cause| cause.instance_location.tokens.len())
        }
        ErrorKind::Schema { .. }
        | ErrorKind::Group
        | ErrorKind::Reference { .. }
        | ErrorKind::AllOf => causes.next(),
        _ => None,
    };
    cause.unwrap_or(error)
}

impl fmt::Debug for Schema {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Schema").field(&self.root).finish()
    }
}
