//! Describes what the leader knows to be wrong besides its incidents, for `compute-ha status` and the dashboard.
//!
//! Pure: no I/O and no clock.

use ha_decider::journal::DeciderStatus;
use ha_decider_core::LeftDisabled;
use ha_model::Argument;
use ha_status::i18n::{Language, tr};
use ha_support::text::printable;

pub(crate) fn lost_standbys(status: &DeciderStatus, language: Language) -> Option<String> {
    let hosts = language.list(status.lost_standbys.iter().map(|host| printable(host)));
    (!hosts.is_empty()).then(|| tr!(language, "decider-lost-standby", hosts = hosts))
}

pub(crate) fn left_disabled(host: &LeftDisabled, language: Language) -> String {
    let up = if host.is_forced_down { " --up" } else { "" };
    let command = format!(
        "openstack --os-compute-api-version 2.53 compute service set --enable{up} -- {} nova-compute",
        Argument(&host.nova_host)
    );
    tr!(
        language,
        "decider-left-disabled",
        host = printable(&host.host),
        id = host.incident.to_string(),
        command = command
    )
}
