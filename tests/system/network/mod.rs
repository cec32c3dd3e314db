//! Probing over real links in network namespaces.

mod dead_hosts;
mod external_probes;
mod faults;
mod gateways;
mod host_info;
mod jumbo_frames;
mod path_probes;
mod privileges;
mod routes;
mod self_fencing;
mod service_probes;
mod shutdown;
mod socket;
mod storage_paths;
