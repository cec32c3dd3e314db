//! The agent's node checks, BMC sensors and plug-ins.

mod check;
mod ipmi;
mod plugins;
