//! The decider's lease, journal and operator commands on real databases.
