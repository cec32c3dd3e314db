//! Tests instance polling through libvirt.

mod discovery;
mod disks;
mod faults;
mod hypervisor;
mod instances;
mod kolla;
mod test_driver;

mod quick {
    mod ceilometer;
}

mod slow {
    mod frozen_storage;
}
