//! Runs the decider: reads evidence, calls the pure core, journals its decisions and executes them.
