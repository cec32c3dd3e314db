//! Shares the simulated cloud between threads, and runs it in real time.

use std::sync::Arc;

use ha_support::clock;
use parking_lot::{Mutex, MutexGuard};

use super::cloud::Cloud;

/// The simulated cloud, shared by the simulated hosts, the simulated Nova and the dashboard's controls.
#[derive(Clone)]
pub struct SharedCloud(Arc<Mutex<Cloud>>);

impl SharedCloud {
    /// Takes a cloud to share.
    pub fn new(cloud: Cloud) -> Self {
        SharedCloud(Arc::new(Mutex::new(cloud)))
    }

    /// Locks the cloud and advances it to the current time.
    pub fn lock(&self) -> MutexGuard<'_, Cloud> {
        let mut cloud = self.0.lock();
        cloud.advance(clock::utc());
        cloud
    }
}
