//! Reads and merges the sources, and resolves each option to a value with its origin.

pub(crate) mod draft;
pub mod ini;
pub(crate) mod layers;
pub(crate) mod origin;
pub(crate) mod secret_text;
pub(crate) mod sources;
mod substitution;
pub(crate) mod values;
