//! ICMP probing over real links in network namespaces.

mod external_probes;
mod faults;
mod gateways;
mod host_info;
mod privileges;
mod routes;
mod self_fencing;
mod socket;
