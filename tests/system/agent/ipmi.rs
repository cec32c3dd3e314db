//! The IPMI pollster, using the real ipmitool against a simulated BMC.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ha_agent::pollsters::storage_memory::SharedMemory;
use ha_agent::pollsters::{Context, Pollster, listed};
use ha_config::{ConfigText, Scope, Settings};
use ha_model::{FailReason, Sample, Volume, meters};
use ha_support::clock;
use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::support::bmc::Bmc;

const INTERVAL: Duration = Duration::from_secs(60);
/// How far a round may overrun its deadline on a busy machine.
const SLACK: Duration = Duration::from_secs(3);

fn settings(lines: &str) -> Settings {
    let file = ConfigText {
        path: "test.conf".into(),
        text: format!("[DEFAULT]\npolling_namespaces = ipmi\n[ipmi]\n{lines}\n"),
    };
    ha_config::load(Scope::Agent, &[file], &[], "n", true)
        .unwrap_or_else(|problems| panic!("{problems}"))
        .settings
}

fn pollster(lines: &str) -> Box<dyn Pollster> {
    let settings = settings(lines);
    let context = Context {
        interval: INTERVAL,
        settings: Arc::new(settings.clone()),
        resources: Vec::new(),
        memory: SharedMemory::default(),
        bell: Arc::new(|| {}),
        self_fencing: None,
        ending: Arc::default(),
    };
    let all: Vec<_> = listed(&settings).collect();
    let [ipmi] = &all[..] else {
        panic!("{} pollsters", all.len())
    };
    ipmi.build(&context)
}

fn poll(pollster: &mut Box<dyn Pollster>) -> Vec<Sample> {
    pollster.poll(clock::now())
}

/// Reduces samples to meter, unit, resource and volume.
fn short(samples: &[Sample]) -> Vec<(&str, &str, &str, f64)> {
    samples
        .iter()
        .map(|sample| {
            let (meter, unit) = (sample.meter.name.as_ref(), sample.meter.unit.as_ref());
            (
                meter,
                unit,
                sample.resource_id.as_str(),
                sample.volume.as_f64(),
            )
        })
        .collect()
}

#[track_caller]
fn assert_failed(samples: &[Sample], reason: FailReason) {
    let [failed] = samples else {
        panic!("{samples:?}")
    };
    assert_eq!(failed.meter, meters::POLLSTER_FAILED);
    assert_eq!(failed.resource_id, "n/hardware.ipmi");
    assert_eq!(failed.volume, Volume::Int(reason.code()));
}

/// Returns a port derived from the process ID, below the ephemeral range.
fn port(offset: u32) -> u16 {
    u16::try_from(20_000 + (std::process::id() % 4000) * 3 + offset).unwrap()
}

#[test]
fn chassis_power_and_sensors_match_the_bmc() {
    let folder = TempDir::new().unwrap();
    let bmc = Bmc::start(folder.path(), port(0));
    let mut pollster = pollster(&format!("command = ipmitool {}", bmc.words()));
    let samples = poll(&mut pollster);
    assert_eq!(
        short(&samples),
        [
            ("hardware.ipmi.chassis.power", "", "n", 1.0),
            ("hardware.ipmi.temperature", "C", "n-cpu_temp_(0x1)", 41.0),
            ("hardware.ipmi.voltage", "V", "n-12v_(0x2)", 12.0),
            ("hardware.ipmi.fan", "RPM", "n-fan_1_(0x3)", 5500.0),
            ("hardware.ipmi.current", "A", "n-psu1_current_(0x4)", 2.3),
            ("hardware.ipmi.power", "W", "n-pwr_consumption_(0x5)", 240.0),
        ],
        "and nothing of a sensor that is off"
    );
    bmc.set_power(false);
    assert_eq!(poll(&mut pollster)[0].volume, Volume::Int(0));
    bmc.set_power(true);
    assert_eq!(poll(&mut pollster)[0].volume, Volume::Int(1));
}

#[test]
fn hung_or_missing_bmc_is_reported_within_the_deadline() {
    let folder = TempDir::new().unwrap();
    let bmc = Bmc::start(folder.path(), port(1));
    let lines = format!("command = ipmitool {}\ntimeout = 1", bmc.words());
    let mut pollster = pollster(&lines);
    assert!(poll(&mut pollster).len() > 1);
    bmc.process.signal(Signal::SIGSTOP);
    let started = clock::now();
    let samples = poll(&mut pollster);
    let took = clock::now() - started;
    bmc.process.signal(Signal::SIGCONT);
    assert_failed(&samples, FailReason::BmcSilent);
    assert!(took < Duration::from_secs(1) + SLACK, "{took:?}");
    assert!(poll(&mut pollster).len() > 1, "it answers again");
    let wrong = lines.replace("-P test", "-P other");
    assert_failed(&poll(&mut self::pollster(&wrong)), FailReason::BmcSilent);
    bmc.process.kill();
    assert_failed(&poll(&mut pollster), FailReason::BmcSilent);
}

#[test]
fn a_node_without_a_bmc_has_no_readings_and_no_failure() {
    let has_one = ["/dev/ipmi0", "/dev/ipmi/0", "/dev/ipmidev/0"]
        .iter()
        .any(|device| Path::new(device).exists());
    if has_one {
        eprintln!("this machine has a BMC, so the case without one cannot be tested");
        return;
    }
    let mut pollster = pollster("");
    for _ in 0..2 {
        assert_eq!(poll(&mut pollster), []);
    }
}

#[test]
fn missing_or_broken_ipmitool_reports_its_failure_reason() {
    let mut missing = pollster("command = /nowhere/ipmitool -I lan");
    assert_failed(&poll(&mut missing), FailReason::PluginMissing);
    let folder = TempDir::new().unwrap();
    for (name, lines, reason) in [
        ("talks", "echo Usage: ipmitool", FailReason::PluginGarbage),
        ("fails", "echo no >&2; exit 1", FailReason::BmcSilent),
        ("crashes", "kill -SEGV $$", FailReason::PluginCrashed),
        ("floods", "yes", FailReason::PluginOutput),
    ] {
        let program = folder.path().join(name);
        fs::write(&program, format!("#!/bin/sh\n{lines}\n")).unwrap();
        fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
        let mut pollster = pollster(&format!("command = {}", program.display()));
        assert_failed(&poll(&mut pollster), reason);
    }
}

#[test]
fn samples_read_before_a_bmc_failure_are_kept() {
    let folder = TempDir::new().unwrap();
    let program = folder.path().join("half");
    let lines =
        "#!/bin/sh\n[ $1 = chassis ] && echo Chassis Power is on && exit\nexec sleep 1000\n";
    fs::write(&program, lines).unwrap();
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).unwrap();
    let line = format!("command = {}\ntimeout = 1", program.display());
    let samples = poll(&mut pollster(&line));
    assert_eq!(
        short(&samples),
        [
            ("hardware.ipmi.chassis.power", "", "n", 1.0),
            ("pollster.failed", "", "n/hardware.ipmi", 26.0)
        ]
    );
}
