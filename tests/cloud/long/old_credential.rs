//! Tests that a credential with the access rules of 0.6, which allow no call to Neutron or Cinder, keeps working.

use super::tenant::{protected_cloud, set_volume_status, volume_of};

#[test]
fn a_credential_of_0_6_recovers_guests_and_says_what_it_has_not_checked() {
    let (lab, [web]) = protected_cloud(
        &["--credential", "restricted-0.6"],
        ["web:node-1:port,boot-volume"],
    );
    let volume = volume_of(&lab, &web);
    set_volume_status(&lab, &volume, "backing-up");
    lab.run(&["fault", "power-loss", "node-1"]);
    lab.wait_for_entries("its volume is backing-up", 1);
    assert_eq!(lab.event_time("evacuate", &web), None);

    set_volume_status(&lab, &volume, "in-use");
    lab.wait_for_state("evacuated");
    lab.wait_for_entries("its ports and volumes were not checked", 1);
    lab.verify(&["web"]);
}
