//! Tests the decider's pure core against a simulated cloud: scenarios, crashes, model checking and simulation.

mod crashes;
mod fleet;
mod model;
mod scenario;
mod scenarios;
mod simulation;
mod upgrade;
mod world;
