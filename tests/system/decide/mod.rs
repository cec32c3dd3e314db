//! The decider daemon on real databases and agents, without OpenStack.
