//! Reads a BMC's event log over IPMI, or its host's boot progress over Redfish.

use ha_decider_core::{BmcLog, LogEntry};

use super::device::{Device, Level};
use super::ipmi::{self, IpmiError};
use super::process::Deadline;
use super::redfish;

/// Maximum number of entries in one reading. Each takes a request, since an entry names only its successor.
const ENTRIES_MAX: usize = 32;

/// The network function of the event log's commands, and the commands Get SEL Entry and Get SEL Time.
const STORAGE: u8 = 0x0a;
const GET_ENTRY: u8 = 0x43;
const GET_TIME: u8 = 0x48;

/// Reads the log of a level that consists of one BMC, from the entry with the record ID `from` on.
pub(super) async fn read(level: &Level, from: u16, deadline: Deadline) -> Result<BmcLog, String> {
    match &level.devices[..] {
        [device] if device.is_ipmi() => read_ipmi_events(device, from, deadline)
            .await
            .map_err(|error| error.to_string()),
        [device] if device.is_redfish() => {
            let system = redfish::system(device, deadline).await?;
            let state = system
                .pointer("/BootProgress/LastState")
                .and_then(|state| state.as_str());
            let state = state.ok_or("the system reports no boot progress")?;
            Ok(BmcLog::BootProgress(format!("{state:.64}")))
        }
        _ => Err("the level is not a single BMC".to_owned()),
    }
}

/// Reads up to [`ENTRIES_MAX`] entries of the System Event Log (SEL), starting at the record ID `from`, and then the
/// log's clock.
async fn read_ipmi_events(
    device: &Device,
    from: u16,
    deadline: Deadline,
) -> Result<BmcLog, IpmiError> {
    let malformed = || IpmiError::Other("the BMC sent a malformed event log".to_owned());
    let mut entries = Vec::new();
    let mut id = from;
    while entries.len() < ENTRIES_MAX {
        // The parameters of Get SEL Entry are a reservation ID (two bytes), the record ID (two bytes), an offset, and a
        // length, where 0xff means the whole entry. Reading a whole entry needs no reservation, so that ID is 0.
        let [low, high] = id.to_le_bytes();
        let request = [STORAGE, GET_ENTRY, 0, 0, low, high, 0, 0xff];
        let response = match ipmi::raw(device, &request, deadline).await {
            Err(IpmiError::NotPresent) => break,
            response => response?,
        };
        // The response starts with the two-byte record ID of the next entry.
        let (next, entry) = response.split_first_chunk().ok_or_else(malformed)?;
        entries.push(LogEntry(entry.try_into().map_err(|_| malformed())?));
        id = u16::from_le_bytes(*next);
        if id == LogEntry::LAST {
            break;
        }
    }
    // The clock is read last, so that no entry is newer than it.
    let clock = ipmi::raw(device, &[STORAGE, GET_TIME], deadline).await?;
    let clock = u32::from_le_bytes(clock.try_into().map_err(|_| malformed())?);
    Ok(BmcLog::Events { clock, entries })
}
