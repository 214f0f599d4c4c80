//! Panics are violations too.

use crate::checkers::ledger::Violation;
use concur_core::StateLost;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Once;

thread_local! {
    /// What the panic said, while panics are caught on this thread.
    static CAUGHT: RefCell<Option<String>> = const { RefCell::new(None) };
    static CATCHING: RefCell<bool> = const { RefCell::new(false) };
}

/// Calls `act`; a panic becomes a violation and prints nothing.
pub(crate) fn guarded<T>(act: impl FnOnce() -> T) -> Result<T, Violation> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let before = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if CATCHING.with_borrow(|catching| *catching) {
                CAUGHT.with_borrow_mut(|caught| *caught = Some(info.to_string().replace('\n', " ")));
            } else {
                before(info);
            }
        }));
    });
    let before = CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(act));
    CATCHING.set(before);
    result.map_err(|payload| {
        if let Some(StateLost(why)) = payload.downcast_ref() {
            return Violation::new("state", format!("a store cannot read what it has dropped from memory: {why}"));
        }
        let message = CAUGHT.take().unwrap_or_else(|| "no message".to_owned());
        Violation::new("panic", message)
    })
}
