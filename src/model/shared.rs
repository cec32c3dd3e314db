//! Shares a value that a reload replaces atomically while other threads read it.
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;

/// A replaceable value shared by all clones. Readers see either the whole old value or the whole new one.
pub struct Shared<T>(Arc<RwLock<Arc<T>>>);

impl<T> Shared<T> {
    /// Creates a shared cell with an initial value.
    pub fn new(value: T) -> Self {
        Shared(Arc::new(RwLock::new(Arc::new(value))))
    }

    /// Returns the current value.
    pub fn get(&self) -> Arc<T> {
        let value = self.0.read();
        Arc::clone(&value)
    }

    /// Replaces the value for all clones.
    pub fn set(&self, value: T) {
        *self.0.write() = Arc::new(value);
    }
}

impl<T> Clone for Shared<T> {
    fn clone(&self) -> Self {
        Shared(Arc::clone(&self.0))
    }
}

impl<T: fmt::Debug> fmt::Debug for Shared<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.get().fmt(f)
    }
}
