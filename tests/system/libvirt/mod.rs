//! Instance sampling through libvirt.

mod ceilometer;
mod faults;
mod hypervisor;
mod instances;
mod test_driver;
