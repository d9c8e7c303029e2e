//! The experiments of the laboratory.
