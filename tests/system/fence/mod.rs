//! Real fence agents against simulated BMCs.
