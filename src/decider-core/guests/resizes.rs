//! Confirms a resize whose guest has gone down with its new host.
//!
//! Nova neither evacuates nor starts an instance that is `resized`. Only the source takes part in the confirmation, so
//! that works while the destination is down. It ends the owner's chance to revert the resize.

use crate::survey::host_instances::HostInstances;
use crate::turn::Turn;
use crate::{Action, Server};

/// Confirms the instance's resize, if it waits for that. The start guard objects until Nova has done so.
pub(super) fn confirm(turn: &mut Turn<'_>, server: &Server, host_instances: HostInstances<'_>) {
    if host_instances.awaits_confirmation(server) {
        let action = Action::ConfirmMigration {
            instance: server.id.clone(),
        };
        let what = format!(
            "confirming the resize of {}, which prevents its recovery",
            server.label()
        );
        turn.send_effect_with_retries(action, &what);
    }
}
