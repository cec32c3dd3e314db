//! Powers a host off or blocklists it, and confirms that.

pub(super) mod ceph_clients;
pub(super) mod fencing;
pub(super) mod queues;
pub(super) mod storage_fence;
pub(super) mod unblocking;
