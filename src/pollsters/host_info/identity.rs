//! Reads the kernel's boot ID and the firmware's system UUID.

use std::path::{Path, PathBuf};
use std::{env, fs};

use uuid::Uuid;

/// UUIDs that firmware vendors ship on many boards, besides those made of one repeated digit.
const PLACEHOLDERS: [u128; 5] = [
    0x03000200_0400_0500_0006_000700080009,
    0x00020003_0004_0005_0006_000700080009,
    0x12345678_1234_5678_90ab_cddeefaabbcc,
    0x78563412_3412_7856_90ab_cddeefaabbcc,
    // Dell, without a service tag.
    0x4c4c4544_0000_2010_8020_80c04f202020,
];

/// The ID that the kernel generates at each boot.
pub(crate) fn boot_id() -> Option<String> {
    read(Path::new("/proc/sys/kernel/random/boot_id")).map(|id| id.to_string())
}

/// The SMBIOS system UUID. Only root may read it from sysfs, so the systemd unit provides a copy.
pub(super) fn system_uuid() -> Option<String> {
    let copy = env::var_os("RUNTIME_DIRECTORY").map(|dir| PathBuf::from(dir).join("system_uuid"));
    let uuid = copy
        .and_then(|copy| read(&copy))
        .or_else(|| read(Path::new("/sys/class/dmi/id/product_uuid")))?;
    (!is_placeholder(uuid)).then(|| uuid.to_string())
}

fn read(path: &Path) -> Option<Uuid> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

fn is_placeholder(uuid: Uuid) -> bool {
    let bits = uuid.as_u128();
    bits == bits.rotate_left(8) || PLACEHOLDERS.contains(&bits)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn vendor_placeholders_are_recognised() {
        for (uuid, expected) in [
            ("00000000-0000-0000-0000-000000000000", true),
            ("FFFFFFFF-FFFF-FFFF-FFFF-FFFFFFFFFFFF", true),
            ("fefefefe-fefe-fefe-fefe-fefefefefefe", true),
            ("03000200-0400-0500-0006-000700080009", true),
            // Supermicro: zeros and a MAC address.
            ("00000000-0000-0000-0000-ac1f6b8a12c4", false),
            ("4c4c4544-0042-3510-8052-b4c04f564433", false),
        ] {
            assert_eq!(is_placeholder(uuid.parse().unwrap()), expected, "{uuid}");
        }
    }
}
