//! Tests the Nova client: its configuration file, its handling of faults, and its behaviour against a real Nova.

mod contract;
mod failover;
mod queued;

pub(crate) mod quick {
    mod clouds;
    pub(crate) mod faults;
    mod listings;
    mod masakari;
}

mod slow {
    mod setup;
}

use std::fmt::Debug;
use std::time::Duration;

use ha_decider::nova::Nova;
use ha_decider_core::{Failure, FailureKind};

use crate::support::write_private;

/// An ID that no instance or service has.
const UNUSED_ID: &str = "00000000-0000-4000-8000-000000000000";

pub(super) fn client(clouds_yaml: &str, timeout: Duration) -> Nova {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("clouds.yaml");
    write_private(&path, clouds_yaml);
    Nova::from_clouds_yaml(&path, None, timeout).unwrap()
}

#[track_caller]
fn assert_fails<T: Debug>(result: Result<T, Failure>, kind: FailureKind, text: &str) {
    let failure = result.unwrap_err();
    assert!(
        failure.kind == kind && failure.message.contains(text),
        "expected {kind:?} with {text:?}, found {failure:?}"
    );
}
