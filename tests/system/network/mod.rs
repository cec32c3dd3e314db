//! Probing over real links in network namespaces.

mod dead_hosts;
mod faults;
mod host_info;
mod jumbo_frames;
mod path_probes;
mod privileges;
mod self_fencing;
mod service_probes;
mod shutdown;
mod socket;
mod storage_paths;

mod slow {
    mod external_probes;
    mod gateways;
    mod routes;
}
