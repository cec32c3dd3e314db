//! Simulated BMCs that real fence agents can control.
