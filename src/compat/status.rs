//! The fleet status, its problems and events.

pub use ha_status::{
    CodeView, CollectorView, CompleteRoundView, ConflictView, Event, EventKind, FailureView,
    FleetView, GatewayView, HeartbeatView, HostState, HostView, HypervisorView, Incident,
    InstanceView, InstancesView, ObserverView, OutsideNetworkView, OutsideView, PathView, Place,
    PlacedInstanceView, Problem, ProblemGroup, ProblemKind, RoundView, StorageState, StorageView,
    TableOptions, Trouble, UnknownReason, Verdict, events, incidents, problem_groups,
    render_events, render_problems, render_table, renewed, stretch, view,
};

pub mod quarantine {
    pub use ha_status::quarantine::{list_table, message_text};
}
