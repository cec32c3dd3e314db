//! Controls host power through the standard fence agents.
