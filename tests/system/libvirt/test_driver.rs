//! Tests the pollsters with many instances and many polls, using libvirt's in-process test driver.

use std::fmt::Write as _;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use ha_agent::pollsters::libvirt::hypervisor::Hypervisor;
use ha_agent::pollsters::libvirt::instances::Instances;
use ha_agent::pollsters::storage_memory::SharedMemory;
use ha_agent::pollsters::{Context, Pollster};
use ha_config::{ConfigText, Scope};
use ha_model::{Sample, Volume, meters};
use ha_support::clock;

/// Writes a file with `count` running domains for the test driver, and returns its URI.
fn domains(path: &Path, count: u32) -> String {
    let mut xml = "<node>\n".to_owned();
    for number in 0..count {
        writeln!(
            xml,
            "<domain type='test'><name>instance-{number:08x}</name>\
             <uuid>00000000-0000-4000-8000-{number:012x}</uuid>\
             <memory>65536</memory><vcpu>1</vcpu><os><type>hvm</type></os></domain>"
        )
        .unwrap();
    }
    xml.push_str("</node>\n");
    fs::write(path, xml).unwrap();
    format!("test://{}", path.display())
}

fn context(uri: &str) -> Context {
    let file = ConfigText {
        path: "test.conf".into(),
        text: format!("[compute]\nlibvirt_uri = {uri}\nlibvirt_timeout = 30\n"),
    };
    let settings = ha_config::load(Scope::Agent, &[file], &[], "node-1", true).unwrap();
    Context {
        interval: Duration::from_secs(30),
        settings: settings.settings.into(),
        resources: Vec::new(),
        memory: SharedMemory::default(),
        bell: Arc::new(|| {}),
        self_fencing: None,
        ending: Arc::default(),
    }
}

fn poll(pollster: &mut dyn Pollster) -> Vec<Sample> {
    pollster.poll(clock::now())
}

/// Returns this process's resident memory in bytes.
fn resident() -> u64 {
    let status = fs::read_to_string("/proc/self/statm").unwrap();
    let pages: u64 = status.split(' ').nth(1).unwrap().parse().unwrap();
    pages * 4096
}

mod quick {
    use super::*;

    #[test]
    fn one_poll_reports_all_500_domains() {
        let directory = tempfile::tempdir().unwrap();
        let uri = domains(&directory.path().join("node.xml"), 500);
        let mut instances = Instances::new(&context(&uri));
        let samples = poll(&mut instances);
        let of = |meter| samples.iter().filter(move |sample| sample.meter == meter);
        assert_eq!(of(meters::INSTANCE_STATE).count(), 500);
        assert_eq!(of(meters::INSTANCE).count(), 500);
        assert_eq!(of(meters::POLLSTER_FAILED).count(), 0);
        let round = samples.last().unwrap();
        assert_eq!(round.meter, meters::INSTANCE_ROUND);
        assert_eq!(round.volume, Volume::Int(500));
        assert!(of(meters::INSTANCE_STATE).all(|sample| sample.volume == Volume::Int(1)));
        let mut hypervisor = Hypervisor::new(&context(&uri));
        let samples = poll(&mut hypervisor);
        assert_eq!(samples[0].meter, meters::HYPERVISOR_CONNECTIVITY);
        assert_eq!(samples[0].volume, Volume::Int(1));
    }
}

mod slow {
    use super::*;

    #[test]
    fn ten_thousand_polls_leak_no_memory() {
        let directory = tempfile::tempdir().unwrap();
        let uri = domains(&directory.path().join("node.xml"), 20);
        let mut instances = Instances::new(&context(&uri));
        let mut hypervisor = Hypervisor::new(&context(&uri));
        let mut rounds = |count: u32| {
            for _ in 0..count {
                assert_eq!(poll(&mut instances).last().unwrap().volume, Volume::Int(20));
                assert_eq!(poll(&mut hypervisor)[0].volume, Volume::Int(1));
            }
        };
        // Warm up, so that one-off allocations are not counted.
        rounds(1000);
        let before = resident();
        rounds(10_000);
        let grown = resident().saturating_sub(before);
        // Leaking one record per domain and poll would add over 60 MB.
        assert!(grown < 2 << 20, "{grown} bytes more than before");
    }
}
