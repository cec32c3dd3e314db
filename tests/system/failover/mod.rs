//! Whole failovers against real Nova, agents and fence agents.
