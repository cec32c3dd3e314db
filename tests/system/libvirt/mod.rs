//! Instance sampling through libvirt.

mod ceilometer;
mod faults;
mod hypervisor;
mod instances;
mod kolla;
mod test_driver;
