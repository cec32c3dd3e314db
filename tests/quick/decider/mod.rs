//! The decider's pure core against a simulated cloud: scenarios, crashes, model checking and simulation.
