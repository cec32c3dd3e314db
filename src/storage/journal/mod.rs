//! Stores the decider's lease, journal, incidents and operator commands.
