//! The agent's node checks, BMC sensors and plug-ins.

mod check;
mod check_probes;
mod ipmi;
mod plugins;
