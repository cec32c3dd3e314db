//! The agent's node checks, BMC sensors and plug-ins.

mod check;
mod check_probes;
mod discovery;
mod instances_mount;
mod ipmi;
mod plugins;
