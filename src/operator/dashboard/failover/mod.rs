//! Shows the decider's status and incidents.
//!
//! | module | purpose |
//! |---|---|
//! | `details` | reads one incident with its gates, instances and timeline |
//! | `commands` | the command for each pending decision |
//! | `summary` | the decider's status and incident summaries, which several pages show |
//! | `list`, `incident` | the incident pages |
//! | `handlers`, `api` | their requests, and the JSON under `/v1` |

pub(super) mod api;

mod commands;
mod details;
pub(super) mod handlers;
mod incident;
mod list;
mod summary;

pub(super) use self::summary::{
    decider_status, has_warnings, host_badges, hosts_with_cards, incident_of, is_blocked,
    open_incidents, overview,
};
