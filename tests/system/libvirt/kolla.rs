//! Runs an unprivileged agent against a real libvirtd that is configured as kolla-ansible does it. TCP connections use
//! SASL. The socket uses polkit, although polkit has no policy for libvirt.

use std::fs::{self, Permissions};
use std::os::unix::fs::{PermissionsExt, chown};
use std::process::Command;

use crate::support::diagnostics::DiagnosticReport;
use crate::support::guest::Guest;
use crate::support::hypervisor::Hypervisor;
use crate::support::process::Process;
use crate::support::{program, run, wait_until};

const AUTH: &str = "[credentials-default]\nauthname=nova\npassword=sasl-secret\n\n\
                    [auth-libvirt-default]\ncredentials=default\n";
const PIPELINE: &str = "sources:
    - {name: s, interval: 1, meters: [hypervisor.connectivity, instance.round], sinks: [k]}
sinks:
    - {name: k, publishers: ['udp://127.0.0.1:4953']}
";
const TCP: &str = "qemu+tcp://127.0.0.1/system";
const NOBODY: u32 = 65534;

fn write(node: &Hypervisor, name: &str, text: &str, mode: u32) {
    fs::write(node.path(name), text).unwrap();
    fs::set_permissions(node.path(name), Permissions::from_mode(mode)).unwrap();
}

/// Returns a command that runs the agent as `user` in libvirtd's namespaces.
fn agent(node: &Hypervisor, user: u32, uri: &str) -> Command {
    let (mut command, user) = (node.enter(), user.to_string());
    command
        .args([
            "setpriv",
            "--reuid",
            &user,
            "--regid",
            &user,
            "--clear-groups",
            "--no-new-privs",
        ])
        .arg(program("ceilometer-polling-ha"))
        .arg("--config-file")
        .arg(node.path("agent.conf"))
        .env("OS_COMPUTE__LIBVIRT_URI", uri);
    command
}

#[test]
fn unprivileged_agent_connects_with_sasl_and_check_explains_auth_failures() {
    let node = Hypervisor::like_kolla("nova", "sasl-secret");
    node.define(&Guest::idle("guest"));
    let config = "[DEFAULT]\nhost = node-1\nstate_path = state\n[compute]\nlibvirt_timeout = 20\n\
                  [publisher]\ntelemetry_secret = 5f1c7be09a3d42e68b17c0d94fa2e653\n";
    write(&node, "agent.conf", config, 0o644);
    write(&node, "pipeline_ha.yaml", PIPELINE, 0o644);
    write(&node, "auth.conf", AUTH, 0o644);
    fs::create_dir(node.path("state")).unwrap();
    chown(node.path("state"), Some(NOBODY), Some(NOBODY)).unwrap();
    let sasl = format!("{TCP}?authfile={}", node.path("auth.conf").display());

    let once = run(agent(&node, NOBODY, &sasl).arg("--once"));
    assert!(once.contains("hypervisor.connectivity = 1"), "{once}");
    assert!(once.contains("instance.round = 1"), "{once}");

    let socket = node.read_only_uri();
    let _agent = Process::start(&mut agent(&node, NOBODY, &socket), &node.path("agent.log"));
    wait_until("the polkit refusal in /readyz", || {
        let body = node.inside(&["sh", "-c", "curl -s http://127.0.0.1:9180/readyz || true"]);
        body.contains("hypervisor_denied").then_some(()).ok_or(body)
    });

    // The check runs as root, but must report the result for the running agent's user.
    let check = |uri: &str| DiagnosticReport::by(agent(&node, 0, uri).arg("--check"));
    let libvirt = ("libvirt", "");
    check(&sasl).expect(libvirt, "pass", "1 instance; connected as the agent", "");
    check(&socket).expect(libvirt, "fail", "polkit", "auth_unix_ro");
    check(TCP).expect(libvirt, "fail", "no credentials", "?authfile=");
    DiagnosticReport::by(
        agent(&node, 0, &sasl)
            .arg("--check")
            .env("SASL_PATH", node.path("state")),
    )
    .expect(libvirt, "fail", "SASL mechanism", "libsasl2-modules");
    for (text, mode, cause, fix) in [
        (
            AUTH.replace("secret", "secret2"),
            0o644,
            "rejected",
            "libvirt_sasl_password",
        ),
        (
            AUTH.replace("nova", ""),
            0o644,
            "no credentials",
            "auth.conf",
        ),
        (AUTH.to_owned(), 0o600, "Permission denied", "chmod 640"),
        (
            format!("\u{feff}{AUTH}"),
            0o644,
            "byte order mark",
            "plain UTF-8",
        ),
    ] {
        write(&node, "auth.conf", &text, mode);
        let report = check(&sasl);
        report.expect(libvirt, "fail", cause, fix);
        assert!(!report.json.to_string().contains("sasl-secret"));
    }
}
