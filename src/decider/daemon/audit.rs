//! Lists all instances and guests once, for the core's audit and for the coverage report.

use ha_db::Database;
use ha_decider_core::{
    Audit, AuditScope, Failure, FailureKind, Guest, Outcome, Reply, Request, Server,
};
use ha_support::log::Chain;
use tokio::sync::mpsc::UnboundedSender;

use super::telemetry;
use crate::evidence;
use crate::nova::Nova;

/// Every instance of the cloud, and every agent's reports of its guests.
pub(super) struct Listing {
    pub(super) servers: Vec<Server>,
    pub(super) guests: Vec<Guest>,
}

impl Listing {
    /// Reads Nova first. Otherwise a new instance would seem to be reported by no agent.
    pub(super) async fn read(nova: &Nova, database: &Database) -> Result<Listing, Failure> {
        let servers = nova.all_servers().await?;
        let guests = evidence::all_guests(database)
            .await
            .map_err(|error| Failure {
                kind: FailureKind::Unknown,
                message: Chain(&error).to_string(),
            })?;
        Ok(Listing { servers, guests })
    }
}

/// The core's request for an audit, which waits for the next listing.
pub(super) struct PendingAudit {
    pub(super) request: Request,
    pub(super) scope: AuditScope,
    pub(super) replies: UnboundedSender<Reply>,
}

impl PendingAudit {
    pub(super) fn answer(self, listing: Result<&Listing, &Failure>) {
        let result = match listing {
            Ok(Listing { servers, guests }) => {
                Ok(Outcome::Audit(Audit::new(&self.scope, servers, guests)))
            }
            Err(failure) => Err(failure.clone()),
        };
        telemetry::record_action_result(&self.request, &result);
        let id = self.request.id;
        // The receiver is gone if the term has ended.
        let _ = self.replies.send(Reply { id, result });
    }
}
