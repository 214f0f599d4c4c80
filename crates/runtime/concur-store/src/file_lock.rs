//! An exclusive file lock that ends when its owner drops it.

use std::fs::{File, TryLockError};

/// Unlocks its file when it is dropped. Closing the file is not enough: a child process that another thread is starting shares the
/// descriptor until its `exec`.
#[derive(Debug)]
pub struct FileLock(File);

impl FileLock {
    /// Locks a file without waiting.
    ///
    /// # Errors
    ///
    /// Fails if the file is locked, or its file system has no locks.
    pub fn try_new(file: File) -> Result<Self, TryLockError> {
        file.try_lock().map(|()| Self(file))
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn inherited_descriptor_does_not_keep_the_lock() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let lock = FileLock::try_new(file.reopen().unwrap()).unwrap();
        let _inherited = lock.0.try_clone().unwrap();
        assert!(matches!(FileLock::try_new(file.reopen().unwrap()), Err(TryLockError::WouldBlock)));

        drop(lock);
        FileLock::try_new(file.reopen().unwrap()).unwrap();
    }
}
