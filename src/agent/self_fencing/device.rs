//! Inspects, starts and stops the watchdog device.
//!
//! Opening a watchdog can start it, so its properties are read from sysfs. Drivers built on the kernel's watchdog
//! core describe themselves in `/sys/class/watchdog`. `ipmi_watchdog` is not one of them: it registers only
//! `/dev/watchdog` and is described by its module parameters.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::time::Duration;

use nix::fcntl::{AT_FDCWD, AtFlags};
use nix::sys::stat::{major, minor};
use nix::unistd::{AccessFlags, faccessat};

/// The device number of `/dev/watchdog`, which belongs to the first driver that claims it.
const MISC_DEVICE: (u64, u64) = (10, 130);

/// The properties of a watchdog that are known without opening it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct WatchdogInfo {
    /// Time from starting the watchdog until the reset.
    pub(super) timeout: Duration,
    /// Whether the watchdog can be stopped once started.
    pub(super) can_be_stopped: bool,
    /// Whether a program has already started the watchdog.
    pub(super) is_running: bool,
    /// The driver name.
    pub(super) driver: String,
    /// Whether the watchdog caused the last reset. Not every driver reports this.
    pub(super) caused_last_reboot: bool,
}

/// Inspects a watchdog for later use, or explains why it cannot be used.
pub(super) fn check_usable(device: &Path) -> Result<WatchdogInfo, String> {
    let shown = device.display();
    let is_missing = matches!(device.try_exists(), Ok(false));
    if is_missing {
        return Err(format!(
            "{shown} does not exist; load a watchdog driver or softdog (ipmi_watchdog provides only /dev/watchdog)"
        ));
    }
    let info = inspect(device).map_err(|why| format!("{shown} {why}"))?;
    if faccessat(AT_FDCWD, device, AccessFlags::W_OK, AtFlags::AT_EACCESS).is_err() {
        return Err(format!("{shown} is not writable by this user"));
    }
    if info.is_running {
        return Err(format!(
            "{shown} is in use by another program, such as systemd or sbd"
        ));
    }
    Ok(info)
}

/// Starts the countdown. It continues if the file is closed without [`stop`].
pub(super) fn start(device: &Path) -> io::Result<File> {
    let mut file = File::options().write(true).open(device)?;
    // `ipmi_watchdog` starts its timer on the first keepalive, not on open.
    if let Err(error) = file.write_all(b"\0") {
        stop(file, device);
        return Err(error);
    }
    Ok(file)
}

/// Stops the countdown with the "magic close" character. Returns whether it stopped.
pub(super) fn stop(mut file: File, device: &Path) -> bool {
    let is_written = file.write_all(b"V").is_ok();
    drop(file);
    if !is_written {
        return false;
    }
    // The write also succeeds if the driver refuses to stop, so check the result in sysfs.
    match inspect(device) {
        Ok(info) => info.can_be_stopped && !info.is_running,
        // Without sysfs, the write is the only evidence.
        Err(_) => true,
    }
}

/// Reads a watchdog's properties without opening it. The error is a phrase that follows the device's path in a message.
fn inspect(device: &Path) -> Result<WatchdogInfo, &'static str> {
    let file = fs::metadata(device).map_err(|_| "is not accessible")?;
    if !file.file_type().is_char_device() {
        return Err("is not a watchdog device");
    }
    describe(Path::new("/sys"), (major(file.rdev()), minor(file.rdev())))
}

/// Reads the properties of the watchdog with this major and minor device number from sysfs.
fn describe(sysfs: &Path, number: (u64, u64)) -> Result<WatchdogInfo, &'static str> {
    const NO_PROPERTIES: &str = "is not a watchdog, or its driver reports no timeout in sysfs";

    if number != MISC_DEVICE {
        let (major_number, minor_number) = number;
        let directory = sysfs.join(format!("dev/char/{major_number}:{minor_number}"));
        return describe_core_driver(&directory).ok_or(NO_PROPERTIES);
    }

    // The device is `/dev/watchdog`. The kernel's watchdog core creates `watchdog0` only for the driver that owns it.
    let watchdog0 = sysfs.join("class/watchdog/watchdog0");
    if watchdog0.exists() {
        return describe_core_driver(&watchdog0).ok_or(NO_PROPERTIES);
    }

    // No core driver owns `/dev/watchdog`, so try `ipmi_watchdog`.
    let ipmi = sysfs.join("module/ipmi_watchdog");
    if read_attribute(&ipmi, "parameters/action").as_deref() == Some("none") {
        return Err("would not reset the node: ipmi_watchdog has action=none; set action=reset");
    }
    describe_ipmi(&ipmi).ok_or(NO_PROPERTIES)
}

/// Reads the properties of a driver that is built on the kernel's watchdog core.
fn describe_core_driver(directory: &Path) -> Option<WatchdogInfo> {
    // The bit of `bootstatus` that says that this watchdog caused the last reboot.
    const WDIOF_CARDRESET: u32 = 0x20;
    Some(WatchdogInfo {
        timeout: Duration::from_secs(read_number(directory, "timeout")?.into()),
        can_be_stopped: read_number(directory, "nowayout") == Some(0),
        is_running: read_attribute(directory, "state")? == "active",
        driver: read_attribute(directory, "identity").unwrap_or_default(),
        caused_last_reboot: read_number(directory, "bootstatus")
            .is_some_and(|status| status & WDIOF_CARDRESET != 0),
    })
}

/// Reads the properties of `ipmi_watchdog` from its module directory.
fn describe_ipmi(module: &Path) -> Option<WatchdogInfo> {
    Some(WatchdogInfo {
        timeout: Duration::from_secs(read_number(module, "parameters/timeout")?.into()),
        can_be_stopped: read_attribute(module, "parameters/nowayout")? == "N",
        // An open device holds a reference to the module.
        is_running: read_number(module, "refcnt").is_some_and(|count| count > 0),
        driver: "IPMI".to_owned(),
        caused_last_reboot: false,
    })
}

fn read_attribute(directory: &Path, name: &str) -> Option<String> {
    let text = fs::read_to_string(directory.join(name)).ok()?;
    Some(text.trim().to_owned())
}

fn read_number(directory: &Path, name: &str) -> Option<u32> {
    read_attribute(directory, name)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dev_watchdog_properties_come_from_the_driver_that_owns_it() {
        let sysfs = tempfile::tempdir().unwrap();
        let set = |path: &str, value: &str| {
            let path = sysfs.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, format!("{value}\n")).unwrap();
        };
        let described = || {
            let info = describe(sysfs.path(), MISC_DEVICE);
            info.map(|info| (info.timeout.as_secs(), info.can_be_stopped, info.is_running))
        };
        set("class/watchdog/watchdog1/timeout", "30");
        assert!(described().is_err());

        set("module/ipmi_watchdog/parameters/timeout", "10");
        set("module/ipmi_watchdog/parameters/nowayout", "N");
        set("module/ipmi_watchdog/parameters/action", "reset");
        set("module/ipmi_watchdog/refcnt", "0");
        assert_eq!(described(), Ok((10, true, false)));
        set("module/ipmi_watchdog/parameters/nowayout", "Y");
        set("module/ipmi_watchdog/refcnt", "1");
        assert_eq!(described(), Ok((10, false, true)));
        set("module/ipmi_watchdog/parameters/action", "none");
        assert!(described().unwrap_err().contains("action=none"));

        set("class/watchdog/watchdog0/timeout", "60");
        set("class/watchdog/watchdog0/nowayout", "0");
        set("class/watchdog/watchdog0/state", "inactive");
        assert_eq!(described(), Ok((60, true, false)));
    }

    #[test]
    fn start_writes_one_keepalive_and_stop_writes_the_magic_close_character() {
        let device = tempfile::NamedTempFile::new().unwrap();
        let file = start(device.path()).unwrap();
        assert_eq!(fs::read(&device).unwrap(), b"\0");
        assert!(stop(file, device.path()));
        assert_eq!(fs::read(&device).unwrap(), b"\0V");
    }
}
