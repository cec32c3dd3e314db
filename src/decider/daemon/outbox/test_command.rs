//! Sends a test notification on each channel, without a decider or a database.

use ha_app::{ConfigArgs, DaemonError, output, signals};
use ha_config::{Problem, Problems, Severity};
use ha_support::clock;

use crate::daemon::{DeciderFiles, reader};
use crate::notify::Notification;

/// Runs `compute-ha test-notification`. Fails if delivery fails on any channel.
pub fn test_notification(args: &ConfigArgs) -> Result<(), DaemonError> {
    let configuration = reader(args).read()?;
    let channels = &DeciderFiles::of(&configuration).channels;
    if channels.is_empty() {
        let message = "no notifications are configured; set [decider] mail_to or webhook_url_file";
        let problem = Problem::new(Severity::Error, message);
        return Err(DaemonError::Config(Problems::new(vec![problem])));
    }
    if args.check_config {
        return crate::daemon::print_plan(&configuration);
    }
    let notification = Notification::test(
        &configuration.settings.host,
        &configuration.settings.notify,
        clock::utc(),
    );
    let runtime = signals::runtime()?;
    let mut failed = Vec::new();
    for channel in channels {
        let name = channel.name();
        match runtime.block_on(channel.send(&notification)) {
            Ok(()) => output::print_line!("{name}: delivered")?,
            Err(error) => {
                output::print_line!("{name}: {error}")?;
                failed.push(name);
            }
        }
    }
    runtime.shutdown_background();
    if failed.is_empty() {
        Ok(())
    } else {
        Err(DaemonError::failed(
            "the test notification",
            format!("not delivered to {}", failed.join(", ")),
        ))
    }
}
