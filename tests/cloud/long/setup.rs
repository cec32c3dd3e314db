//! Replaces the lab's credential and devices with those of `setup` and `import-devices`, and runs a drill with them.

use std::fs;
use std::os::unix::fs::PermissionsExt;

use serde_json::{Value as Json, json};

use crate::lab::Lab;

const FILES: [&str; 2] = [
    "ceilometer/decider/clouds.yaml",
    "ceilometer/decider/fence_devices.yaml",
];

#[test]
fn drill_passes_with_the_files_of_setup_and_import_devices() {
    let lab = Lab::up(&[]);
    lab.boot(["web:node-1:port,boot-volume"]);
    let [clouds, devices] = FILES.map(|name| {
        let text = fs::read_to_string(lab.etc("ctl-1", name)).unwrap();
        fs::remove_file(lab.etc("ctl-1", name)).unwrap();
        text
    });
    let url = &serde_json::from_str::<Json>(&clouds).unwrap()["clouds"]["lab"]["auth"]["auth_url"];
    let auth =
        json!({"auth_url": url, "username": "admin", "password": "admin", "project_name": "admin"});
    let admin = json!({"clouds": {"admin": {"auth": auth, "interface": "internal"}}});
    let addresses = devices
        .lines()
        .filter_map(|line| line.split_once("ip: ")?.1.strip_suffix('}'));
    let addresses = Vec::from_iter(addresses.rev()).join("\n");
    for (name, text) in [
        ("admin.yaml", admin.to_string()),
        ("bmcs", addresses),
        ("bmc.password", "fencer".to_owned()),
    ] {
        let path = lab.etc("ctl-1", &format!("ceilometer/{name}"));
        fs::write(&path, text).unwrap();
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).unwrap();
    }
    let run = |line: &str| {
        let printed = lab.run(&Vec::from_iter(
            format!("on ctl-1 compute-ha {line}").split(' '),
        ));
        println!("$ compute-ha {line}\n{printed}");
        printed
    };

    let printed = run("setup /etc/ceilometer/admin.yaml");
    assert!(
        printed.contains("may read ports") && printed.contains("may attach volumes"),
        "{printed}"
    );
    let login = "--username fencer --password-file /etc/ceilometer/bmc.password --option cipher=3";
    assert!(
        run(&format!("import-devices /etc/ceilometer/bmcs {login}")).contains("3 BMCs, 0 skipped")
    );
    for name in FILES {
        fs::copy(lab.etc("ctl-1", name), lab.etc("ctl-2", name)).unwrap();
    }
    for controller in ["ctl-1", "ctl-2"] {
        lab.run(&["service", "restart", controller, "decider"]);
    }
    lab.wait_until_protected("node-1");
    run("drill node-1 --instance web --yes");
    lab.verify(&["web"]);
}
