//! Describes the hosts that stay disabled in Nova after their incident, for `compute-ha status` and the dashboard.
//!
//! Pure: no I/O and no clock.

use ha_decider_core::LeftDisabled;
use ha_model::Argument;
use ha_status::i18n::{Language, tr};
use ha_support::text::printable;

pub(crate) fn describe(host: &LeftDisabled, language: Language) -> String {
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
