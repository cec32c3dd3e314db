//! Instance sampling through libvirt.

mod ceilometer;
mod disks;
mod faults;
mod hypervisor;
mod instances;
mod kolla;
mod test_driver;
