//! Shares a value that a reload replaces atomically while other threads read it.
//!
//! Pure: no I/O and no clock.

use std::fmt;
use std::sync::Arc;

use parking_lot::RwLock;

/// Clones share one value. Whoever reads has the whole old value or the whole new one.
pub struct Shared<T>(Arc<RwLock<Arc<T>>>);

impl<T> Shared<T> {
    /// Starts with this value.
    pub fn new(value: T) -> Self {
        Shared(Arc::new(RwLock::new(Arc::new(value))))
    }

    /// What it is now.
    pub fn get(&self) -> Arc<T> {
        let value = self.0.read();
        Arc::clone(&value)
    }

    /// What it is from now on.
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
