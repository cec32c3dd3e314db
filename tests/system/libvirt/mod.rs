//! Tests instance polling through libvirt.

mod discovery;
mod disks;
mod instances;
mod kolla;
mod test_driver;

mod quick {
    mod ceilometer;
}

mod slow {
    mod faults;
    mod frozen_storage;
    mod hypervisor;
}
