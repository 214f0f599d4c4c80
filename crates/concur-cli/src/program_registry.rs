//! The registry with which this program was started.

use concur::{Registry, RunError};
use std::sync::{Mutex, PoisonError};

static REGISTRY: Mutex<Option<Registry>> = Mutex::new(None);

pub(crate) fn install(registry: Registry) -> Result<(), RunError> {
    registry.install()?;
    *REGISTRY.lock().unwrap_or_else(PoisonError::into_inner) = Some(registry);
    Ok(())
}

pub(crate) fn get() -> Registry {
    REGISTRY.lock().unwrap_or_else(PoisonError::into_inner).clone().unwrap_or_default()
}
