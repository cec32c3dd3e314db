//! Defines the states that Nova gives an instance. A value from a newer release keeps its text, and fails no listing.

use serde::{Deserialize, Serialize};
use strum::{Display, EnumString};

/// An instance's `vm_state`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, Display, EnumString)]
#[serde(from = "String", into = "String")]
#[strum(serialize_all = "snake_case")]
pub enum VmState {
    Building,
    Active,
    Paused,
    Suspended,
    Stopped,
    Rescued,
    /// A resize or a cold migration waits for its confirmation.
    Resized,
    #[strum(serialize = "soft-delete")]
    SoftDeleted,
    Deleted,
    Error,
    Shelved,
    ShelvedOffloaded,
    #[strum(default)]
    Other(String),
}

/// An instance's `task_state`. The tasks that no rule tells apart are `Other`.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize, Display, EnumString)]
#[serde(from = "String", into = "String")]
#[strum(serialize_all = "snake_case")]
pub enum Task {
    #[strum(serialize = "powering-off")]
    PoweringOff,
    #[strum(serialize = "powering-on")]
    PoweringOn,
    Resuming,
    Rebooting,
    RebootPending,
    RebootStarted,
    RebootingHard,
    RebootPendingHard,
    RebootStartedHard,
    Rebuilding,
    RebuildBlockDeviceMapping,
    RebuildSpawning,
    Migrating,
    ResizePrep,
    ResizeMigrating,
    ResizeMigrated,
    ResizeFinish,
    ResizeReverting,
    ResizeConfirming,
    Shelving,
    ShelvingImagePendingUpload,
    ShelvingImageUploading,
    ShelvingOffloading,
    Deleting,
    #[strum(serialize = "soft-deleting")]
    SoftDeleting,
    #[strum(default)]
    Other(String),
}

impl Task {
    pub(crate) fn starts_guest(&self) -> bool {
        matches!(
            self,
            Task::PoweringOn
                | Task::Resuming
                | Task::Rebooting
                | Task::RebootPending
                | Task::RebootStarted
                | Task::RebootingHard
                | Task::RebootPendingHard
                | Task::RebootStartedHard
        )
    }

    pub(crate) fn is_rebuild(&self) -> bool {
        matches!(
            self,
            Task::Rebuilding | Task::RebuildBlockDeviceMapping | Task::RebuildSpawning
        )
    }

    pub(crate) fn is_resize(&self) -> bool {
        matches!(
            self,
            Task::ResizePrep
                | Task::ResizeMigrating
                | Task::ResizeMigrated
                | Task::ResizeFinish
                | Task::ResizeReverting
                | Task::ResizeConfirming
        )
    }

    pub(crate) fn is_shelve(&self) -> bool {
        matches!(
            self,
            Task::Shelving
                | Task::ShelvingImagePendingUpload
                | Task::ShelvingImageUploading
                | Task::ShelvingOffloading
        )
    }
}

impl Default for VmState {
    fn default() -> Self {
        VmState::Other(String::new())
    }
}

impl From<String> for VmState {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<VmState> for String {
    fn from(state: VmState) -> Self {
        state.to_string()
    }
}

impl From<String> for Task {
    fn from(text: String) -> Self {
        text.as_str().into()
    }
}

impl From<Task> for String {
    fn from(task: Task) -> Self {
        task.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn states_keep_novas_spelling() {
        assert_eq!(VmState::from("soft-delete"), VmState::SoftDeleted);
        assert_eq!(Task::from("powering-off"), Task::PoweringOff);
        assert_eq!(Task::RebootStartedHard.to_string(), "reboot_started_hard");
        assert_eq!(VmState::from("hibernated").to_string(), "hibernated");
    }
}
