//! ICMP probing over real links in network namespaces.

mod external_probes;
mod faults;
mod gateways;
mod privileges;
mod routes;
mod self_fencing;
mod socket;
