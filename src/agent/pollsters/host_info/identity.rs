//! Reads the kernel's boot ID and the firmware's system UUID.

use std::path::{Path, PathBuf};
use std::{env, fs};

use ha_model::is_placeholder;
use uuid::Uuid;

/// The ID that the kernel generates at each boot.
pub(crate) fn boot_id() -> Option<String> {
    read_uuid(Path::new("/proc/sys/kernel/random/boot_id")).map(|id| id.to_string())
}

/// The SMBIOS system UUID. Only root may read it from sysfs, so the systemd unit provides a copy.
pub(super) fn system_uuid() -> Option<String> {
    let copy = env::var_os("RUNTIME_DIRECTORY").map(|dir| PathBuf::from(dir).join("system_uuid"));
    let uuid = copy
        .and_then(|copy| read_uuid(&copy))
        .or_else(|| read_uuid(Path::new("/sys/class/dmi/id/product_uuid")))?;
    if is_placeholder(uuid.as_u128()) {
        return None;
    }
    Some(uuid.to_string())
}

fn read_uuid(path: &Path) -> Option<Uuid> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}
