//! Tests instance polling through libvirt.

mod ceilometer;
mod discovery;
mod disks;
mod faults;
mod frozen_storage;
mod hypervisor;
mod instances;
mod kolla;
mod test_driver;
