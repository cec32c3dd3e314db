//! Keeps the third promise: a guest that should run and is down is escalated, whatever its host's verdict and mode.
//!
//! The escalation is an *alarm*: an incident with the verdict `guests_down`, one for each host. It changes nothing, so
//! it is kept apart from the other incidents, and no gate, drain or command waits for it. A tenant who keeps a guest
//! crashing therefore delays nobody.
//!
//! | module | purpose |
//! |---|---|
//! | `audit` | the listing of all instances, which finds what no sign shows |
//! | `inspection` | which hosts are read, and when |
//! | `findings` | which guests of such a host are down, and since when |
//! | `standing` | whether one instance runs, is excused or is down |
//! | `timing` | when a guest that is down gets its alarm |
//! | `record` | opening, updating and closing the alarms |

pub(super) mod audit;
mod findings;
pub(super) mod inspection;
pub(super) mod record;
mod standing;
mod timing;
