//! Reads the decider's evidence about hosts and guests.
