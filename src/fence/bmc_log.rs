//! Reads a BMC's System Event Log (SEL) and last power event over IPMI, or its host's boot progress over Redfish.

use ha_decider_core::{BmcLog, LogEntry};

use super::device::{Device, Level};
use super::ipmi::{self, IpmiError};
use super::process::Deadline;
use super::redfish;

/// Maximum number of entries in one reading. Each takes a request, since an entry names only its successor.
const ENTRIES_MAX: usize = 32;

/// Maximum length of a boot progress state, in characters. A longer one is truncated.
const STATE_CHARS_MAX: usize = 64;

/// The network function of the event log's commands, and the commands Get SEL Entry and Get SEL Time.
const NETFN_STORAGE: u8 = 0x0a;
const GET_SEL_ENTRY: u8 = 0x43;
const GET_SEL_TIME: u8 = 0x48;

/// The network function and command of Get Chassis Status, and the bit "AC failed" of its second byte.
const GET_CHASSIS_STATUS: [u8; 2] = [0x00, 0x01];
const AC_FAILED: u8 = 0x01;

/// Reads the log of a fence level that consists of one BMC. An IPMI log is read from the record ID `first_id` on.
pub(super) async fn read(
    level: &Level,
    first_id: u16,
    deadline: Deadline,
) -> Result<BmcLog, String> {
    match &level.devices[..] {
        [device] if device.is_ipmi() => read_ipmi_events(device, first_id, deadline)
            .await
            .map_err(|error| error.to_string()),
        [device] if device.is_redfish() => read_boot_progress(device, deadline).await,
        _ => Err("the level is not a single BMC".to_owned()),
    }
}

async fn read_boot_progress(device: &Device, deadline: Deadline) -> Result<BmcLog, String> {
    let system = redfish::system(device, deadline).await?;
    let state = system
        .pointer("/BootProgress/LastState")
        .and_then(|state| state.as_str())
        .ok_or("the system reports no boot progress")?;
    let truncated = state.chars().take(STATE_CHARS_MAX).collect();
    Ok(BmcLog::BootProgress(truncated))
}

/// Reads up to [`ENTRIES_MAX`] entries, starting at the record ID `first_id`, and then the chassis status and the
/// log's clock.
async fn read_ipmi_events(
    device: &Device,
    first_id: u16,
    deadline: Deadline,
) -> Result<BmcLog, IpmiError> {
    let mut entries = Vec::new();
    let mut id = first_id;
    while entries.len() < ENTRIES_MAX {
        let (entry, next_id) = match read_entry(device, id, deadline).await {
            Ok(found) => found,
            Err(IpmiError::NotPresent) => break,
            Err(error) => return Err(error),
        };
        entries.push(entry);
        // The last entry gives this reserved ID as its successor.
        if next_id == LogEntry::LAST {
            break;
        }
        id = next_id;
    }
    let status = ipmi::raw(device, &GET_CHASSIS_STATUS, deadline).await?;
    let has_ac_failed = status.get(1).is_some_and(|event| event & AC_FAILED != 0);
    // The clock is read last, so that no entry is newer than it.
    let response = ipmi::raw(device, &[NETFN_STORAGE, GET_SEL_TIME], deadline).await?;
    let clock = u32::from_le_bytes(response.try_into().map_err(|_| malformed_log())?);
    Ok(BmcLog::Events {
        clock,
        entries,
        has_ac_failed,
    })
}

/// Returns the entry with this record ID, and the record ID of the next entry.
async fn read_entry(
    device: &Device,
    id: u16,
    deadline: Deadline,
) -> Result<(LogEntry, u16), IpmiError> {
    // The parameters are a reservation ID (two bytes), the record ID (two bytes), an offset, and a length, where 0xff
    // means the whole entry. Reading a whole entry needs no reservation, so that ID is 0.
    let [low, high] = id.to_le_bytes();
    let request = [NETFN_STORAGE, GET_SEL_ENTRY, 0, 0, low, high, 0, 0xff];
    let response = ipmi::raw(device, &request, deadline).await?;

    let (next_id, entry) = response.split_first_chunk().ok_or_else(malformed_log)?;
    let entry = LogEntry(entry.try_into().map_err(|_| malformed_log())?);
    Ok((entry, u16::from_le_bytes(*next_id)))
}

fn malformed_log() -> IpmiError {
    IpmiError::Other("the BMC sent a malformed event log".to_owned())
}
