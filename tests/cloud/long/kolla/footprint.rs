//! Checks what the playbook puts on the hosts in each mode, where secrets go, and what an uninstallation leaves.

use std::collections::BTreeSet;
use std::process::Command;

use serde_json::json;

use super::quick_start::create_ceph_key;
use super::*;

/// A node and a controller.
const WATCHED: [&str; 2] = ["node-1", "ctl-2"];

/// The distribution's packages that ours need. An uninstallation leaves them, since others may have come to use them.
const DEPENDENCIES: &str = "DEBIAN_FRONTEND=noninteractive apt-get install --yes --no-install-recommends ceph-common \
    fence-agents-ipmilan fence-agents-redfish ipmitool libjemalloc2 libvirt0";

/// Lists every file and directory with its owner and mode, each line of the settings in /etc, and every unit. It leaves
/// out logs, caches, and the bookkeeping of the system's own tools.
const LISTING: &str = r#"
    find / -xdev -regextype egrep \
        -regex '/(dev|proc|run|sys|tmp|root|home|var/(tmp|cache|backups|log|lib/(apt|dpkg|docker|systemd)))|.*/__pycache__' \
        -prune -o -printf '%p %y %u:%g %m %l\n'
    grep -rIs '' /etc --exclude='*-' --exclude-dir=kolla
    find /etc/kolla -type f -exec sha256sum {} +
    systemctl list-unit-files --no-legend | grep -v '[.]scope ' | tr -s ' '
"#;

/// The flag of a guest that libvirt starts at boot.
const FLAG: &str = "/etc/libvirt/qemu/autostart/instance-0000002a.xml";

type Listing = BTreeSet<String>;

fn listings(lab: &Lab) -> [Listing; 2] {
    WATCHED.map(|host| {
        let text = lab.run(&["ssh", host, LISTING]);
        text.lines().map(str::to_owned).collect()
    })
}

/// Returns the lines that have gone, marked with `-`, and those that have come.
fn differences(before: &Listing, after: &Listing) -> Vec<String> {
    let gone = before.difference(after).map(|line| format!("-{line}"));
    gone.chain(after.difference(before).cloned()).collect()
}

/// Returns the differences other than our own additions, and the directories that hold those.
fn foreign_differences(before: &Listing, after: &Listing) -> Vec<String> {
    let is_ours = |line: &String| {
        !line.starts_with('-') && (line.contains("ceilometer") || line.contains("compute-ha"))
    };
    let (ours, mut others): (Vec<_>, Vec<_>) =
        differences(before, after).into_iter().partition(is_ours);
    assert!(!ours.is_empty());
    others.retain(|line| {
        let directory = line.split_once(" d ").map(|(path, _)| format!("{path}/"));
        !directory.is_some_and(|directory| ours.iter().any(|line| line.starts_with(&directory)))
    });
    others
}

/// Whether the line is about our rules for tmpfiles, our agent's state, or the test's own changes to Nova's settings.
fn is_expected_in_auto(line: &str) -> bool {
    let paths = [
        "/etc/tmpfiles.d/ceilometer-polling-ha.conf",
        "/var/lib/ceilometer-ha/",
        "/etc/kolla/",
    ];
    paths.iter().any(|path| line.contains(path))
}

/// Gives node-1 what other software has put there.
fn furnish(lab: &Lab) {
    let script = format!(
        "echo ON_BOOT=start >/etc/default/libvirt-guests; mkdir -p /etc/ceilometer/ceph /etc/libvirt/qemu/autostart; \
         printf '[global]\\nmon_host = 198.51.100.10\\n' >/etc/ceilometer/ceph/own.conf; ln -s ../none.xml {FLAG}"
    );
    lab.run(&["ssh", "node-1", &script]);
    for host in WATCHED {
        lab.run(&["ssh", host, DEPENDENCIES]);
    }
}

/// Whether node-1's autostart flag survives what systemd does at boot. It is put back afterwards.
fn keeps_its_flag(lab: &Lab) -> bool {
    let script = format!(
        "systemd-tmpfiles --boot --remove --prefix=/etc/libvirt; test -L {FLAG} && echo kept || ln -s ../none.xml {FLAG}"
    );
    lab.run(&["ssh", "node-1", &script]) == "kept\n"
}

/// Sets the mode, and every secret option that only a controller reads to a marker.
fn choose_mode(lab: &Lab, mode: &str) {
    let broker = "rabbit://user:s3cret-broker@127.0.0.1:1/";
    let options = json!({
        "DEFAULT": {"transport_url": broker},
        "collector": {"secondary_secret": "s3cret-secondary-0123456789abcdef", "notifier": "no"},
        "notification": {"messaging_urls": broker},
        "oslo_messaging_rabbit": {"rabbit_password": "s3cret-rabbit"},
        "service_credentials": {"password": "s3cret-keystone", "application_credential_secret": "s3cret-application"},
        "dashboard": {"token": "s3cret-dashboard-0123456789abcdef"},
    });
    set_globals(
        lab,
        &json!({"ceilometer_ha_mode": mode, "ceilometer_ha_options": options}),
    );
}

fn assert_secrets_are_only_where_they_are_read(lab: &Lab) {
    for host in HOSTS {
        let traces = "journalctl --no-pager; ps axww; grep -rsI '' /var/log; true";
        assert_no_secret(lab, &lab.run(&["ssh", host, traces]));
    }
    let generated = [
        "database_reader",
        "database_collector",
        "database_decider",
        "broker_password",
    ];
    let generated = generated.map(|name| {
        fs::read_to_string(lab.kolla(&format!("config/ceilometer-ha/{name}"))).unwrap()
    });
    for node in &HOSTS[2..] {
        let files = "grep -rsI '' /etc/ceilometer /run/ceilometer* /var/lib/ceilometer-ha /var/cache/ceilometer-ha; true";
        let files = lab.run(&["ssh", node, files]);
        for secret in generated
            .iter()
            .map(|it| it.trim())
            .chain(["s3cret", "fencer"])
        {
            assert!(!files.contains(secret), "{secret} is on {node}");
        }
    }
}

/// Replaces the database's passwords, and gives the dashboard a certificate, with the next run.
fn prepare_routine_care(lab: &Lab) {
    let directory = lab.kolla("config/ceilometer-ha");
    for account in ["reader", "collector", "decider"] {
        fs::remove_file(directory.join(format!("database_{account}"))).unwrap();
    }
    let create = "req -x509 -newkey rsa:2048 -nodes -subj /CN=dashboard -keyout dashboard.pem -out dashboard.pem \
                  -addext subjectAltName=IP:192.0.2.11,IP:192.0.2.12";
    let mut openssl = Command::new("openssl");
    openssl
        .args(create.split_whitespace())
        .current_dir(&directory);
    assert!(openssl.output().unwrap().status.success());
}

fn assert_dashboards_share_the_token(lab: &Lab) {
    let directory = lab.kolla("config/ceilometer-ha");
    let token = fs::read_to_string(directory.join("dashboard_token")).unwrap();
    let certificate = directory.join("dashboard.pem");
    for address in ["192.0.2.11", "192.0.2.12"] {
        for (token, code) in [(token.trim(), "200"), ("wrong", "401")] {
            let curl = format!(
                "on ctl-2 curl --silent --noproxy * --output /dev/null --write-out %{{http_code}} --cacert {} \
                 --oauth2-bearer {token} https://{address}:8780/",
                certificate.display()
            );
            assert_eq!(lab.run(&Vec::from_iter(curl.split_whitespace())), code);
        }
    }
}

#[test]
fn observe_adds_only_our_files_and_uninstalling_leaves_the_hosts_as_they_were() {
    let lab = Lab::up(&["--kolla"]);
    let [web] = lab.boot(["web:node-1:port,boot-volume"]);
    fs::write(lab.kolla("config/ceilometer-ha/bmcs.csv"), BMCS).unwrap();
    create_ceph_key(&lab);
    furnish(&lab);
    let resume = "[DEFAULT]\nresume_guests_state_on_host_boot = true\n";
    override_options(&lab, "nova.conf", resume);
    keep_binary_log(&lab, 1);
    let untouched = listings(&lab);

    choose_mode(&lab, "observe");
    let printed = deploy(&lab, "");
    assert_contains(&printed, &["`ceilometer_ha_mode: auto`"]);
    let observing = listings(&lab);
    let by_observe = [0, 1].map(|host| foreign_differences(&untouched[host], &observing[host]));
    println!("changed by observe: {by_observe:#?}");
    assert!(keeps_its_flag(&lab));

    // Nova still starts the guests of a host that has rebooted.
    lab.run(&["fault", "reset", "node-1"]);
    lab.verify(&["web"]);
    assert_eq!(host_of(&lab, &web), "node-1");
    wait_for("node-1's agent", || {
        let output = lab.attempt(&["ssh", "node-1", "systemctl is-active ceilometer-polling-ha"]);
        output.status.success().then_some(()).ok_or(text(&output))
    });
    assert_eq!(
        lab.event_time("reboot", &web)
            .or(lab.event_time("start", &web)),
        None
    );

    choose_mode(&lab, "auto");
    override_options(
        &lab,
        "nova.conf",
        &format!("{resume}[service_user]\nsend_service_user_token = false\n"),
    );
    keep_binary_log(&lab, 1);
    assert_refused(
        &lab,
        "",
        &[
            "`resume_guests_state_on_host_boot = false`",
            "`send_service_user_token = true`",
        ],
    );
    override_options(&lab, "nova.conf", resume.replace("true", "false").as_str());
    keep_binary_log(&lab, 1);
    let refusal = play(&lab, PLAYBOOK, "").unwrap_err();
    assert_contains(
        &refusal,
        &[
            "innodb_flush_log_at_trx_commit = 1` (kolla-ansible: in /etc/kolla/config/galera.cnf), or go back",
        ],
    );
    assert!(!keeps_its_flag(&lab));
    let mut by_auto = differences(&observing[0], &listings(&lab)[0]);
    by_auto.retain(|line| !is_expected_in_auto(line));
    println!("changed by auto: {by_auto:#?}");

    sync_commits(&lab);
    lab.run(&["fault", "power-loss", "node-1"]);
    wait_for_incident(&lab, "node-1", "evacuated");
    lab.verify(&["web"]);
    recover(&lab, "node-1");
    assert_secrets_are_only_where_they_are_read(&lab);

    prepare_routine_care(&lab);
    set_globals(&lab, &json!({}));
    let refusal = play(&lab, PLAYBOOK, "--limit ctl-1").unwrap_err();
    assert_contains(&refusal, &["a new one would lock out"]);
    assert_contains(
        &deploy(&lab, ""),
        &["1 protected", "Open https://192.0.2.1"],
    );
    assert_dashboards_share_the_token(&lab);

    override_options(&lab, "nova.conf", resume);
    deploy(
        &lab,
        "-e ceilometer_ha_state=absent -e ceilometer_ha_purge=true",
    );
    let uninstalled = listings(&lab);
    let left = [0, 1].map(|host| differences(&untouched[host], &uninstalled[host]));
    println!("left by the uninstallation: {left:#?}");

    let block = [
        "# BEGIN ceilometer-ha",
        "# END ceilometer-ha",
        "ON_BOOT=ignore",
    ];
    assert_eq!(
        by_auto,
        block.map(|line| format!("/etc/default/libvirt-guests:{line}"))
    );
    assert_eq!(by_observe, [[""; 0]; 2]);
    // node-1 has booted once with the safeguards, which have cleared its guest's flag for good.
    let cleared = format!("-{FLAG} l root:root 777 ../none.xml");
    assert_eq!(left, [vec![cleared], vec![]]);
}
