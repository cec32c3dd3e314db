//! Tests that a real kernel's panic reaches its BMC's event log in the form that the decider accepts as proof.

use std::io::{self, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::thread;

use ha_decider_core::{BmcLog, CrashKind, LogEntry};
use ha_fence::{DevicesFile, Fencer};

use crate::support::fence_devices::{Protocol, SimulatedBmc, write_devices_file};
use crate::support::machine::{Machine, STORAGE};
use crate::support::{LIMIT, wait_until};

const CHECK: &str = "agent --config-file /agent.conf --check | grep -A4 'panic event'";

/// The bytes of QEMU's protocol for an external BMC that end a message, end a command, and escape these three.
const END_OF_MESSAGE: u8 = 0xa0;
const END_OF_COMMAND: u8 = 0xa1;
const ESCAPE: u8 = 0xaa;

/// Turns a Platform Event Message into the Add SEL Entry that has the same effect (IPMI 2.0, 29.3 and table 32-1).
fn store_event(frame: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = frame.iter().copied();
    let message = Vec::from_iter(std::iter::from_fn(|| match bytes.next()? {
        ESCAPE => Some(bytes.next()? & !0x10),
        byte => Some(byte),
    }));
    let [
        sequence,
        0x10,
        0x02,
        source,
        ref event @ ..,
        _checksum,
        END_OF_MESSAGE,
    ] = message[..]
    else {
        return None;
    };
    let mut request = [
        &[sequence, 0x28, 0x44, 0, 0, 2, 0, 0, 0, 0, source, 0],
        event,
    ]
    .concat();
    request.push(request.iter().fold(0, |sum: u8, it| sum.wrapping_sub(*it)));
    let escaped = request.into_iter().flat_map(|byte| match byte {
        END_OF_MESSAGE | END_OF_COMMAND | ESCAPE => vec![ESCAPE, byte | 0x10],
        _ => vec![byte],
    });
    Some(escaped.chain([END_OF_MESSAGE]).collect())
}

/// Relays the system interface to `ipmi_sim`, which lacks the mandatory Platform Event Message. Returns the port.
fn relay_with_events(bmc_port: u16) -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let port = listener.local_addr().unwrap().port();
    thread::spawn(move || -> io::Result<()> {
        let (qemu, _) = listener.accept()?;
        let mut bmc = TcpStream::connect(("127.0.0.1", bmc_port))?;
        let (mut replies, mut to_qemu) = (bmc.try_clone()?, qemu.try_clone()?);
        thread::spawn(move || io::copy(&mut replies, &mut to_qemu));
        let mut frame = Vec::new();
        for byte in BufReader::new(qemu).bytes() {
            frame.push(byte?);
            if let [.., END_OF_MESSAGE | END_OF_COMMAND] = frame[..] {
                bmc.write_all(store_event(&frame).as_ref().unwrap_or(&frame))?;
                frame.clear();
            }
        }
        Ok(())
    });
    port
}

#[test]
fn kernel_panic_is_logged_once_the_advice_of_the_check_is_followed() {
    let bmc = SimulatedBmc::start(Protocol::Ipmi, "4c4c4544-0042-3510-8052-b4c04f564433");
    let config = format!(
        "[DEFAULT]\nhost = n\nstate_path = /state\n[compute]\nstorage_server_address = {STORAGE}\n\
         [publisher]\ntelemetry_secret = a-secret-of-no-value\ncollectors = {STORAGE}\n"
    );
    let files = [
        ("agent.conf", &*config),
        ("pipeline_ha.yaml", include_str!("../../pipeline_ha.yaml")),
    ];
    let mut machine = Machine::boot_with_external_bmc(&files, relay_with_events(bmc.port));
    let parameter = "/sys/module/ipmi_msghandler/parameters/panic_op";
    let advice = machine.inside(CHECK);
    assert!(advice.contains(parameter), "{advice}");
    machine.inside(&format!("echo event >{parameter}"));
    let result = machine.inside(CHECK);
    assert!(result.contains("[panic_event_on]"), "{result}");

    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("devices.yaml");
    write_devices_file(&path, &[("n", &bmc)]);
    let fencer = Fencer::new(&DevicesFile::load(&path).unwrap(), ["n"], LIMIT);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let check = runtime.block_on(fencer.check("n")).unwrap().remove(0);
    let mark = check.log.unwrap();
    let BmcLog::Events { entries, .. } = &mark else {
        panic!("{mark:?}")
    };
    let from = entries.last().map_or(LogEntry::FIRST, |it| it.id());

    machine.panic();
    let (kind, _) = wait_until("the panic in the event log", || {
        let log = runtime
            .block_on(fencer.bmc_log("n", &check.level, from))
            .unwrap();
        log.crash_since(&mark).ok_or(format!("{log:?}"))
    });
    assert_eq!(kind, CrashKind::Panic);
}
