//! Converts panics into violations.

use crate::checkers::ledger::Violation;
use concur_base::StateLost;
use std::cell::RefCell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Once;

thread_local! {
    /// The message of the last panic that was caught on this thread.
    static CAUGHT: RefCell<Option<String>> = const { RefCell::new(None) };
    static CATCHING: RefCell<bool> = const { RefCell::new(false) };
}

/// Calls `body`, and turns a panic into a violation without printing it.
pub fn catch_panic<T>(body: impl FnOnce() -> T) -> Result<T, Violation> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let previous = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |info| {
            if CATCHING.with_borrow(|catching| *catching) {
                CAUGHT.with_borrow_mut(|caught| *caught = Some(info.to_string().replace('\n', " ")));
            } else {
                previous(info);
            }
        }));
    });
    let previous = CATCHING.replace(true);
    let result = catch_unwind(AssertUnwindSafe(body));
    CATCHING.set(previous);
    result.map_err(|payload| {
        if let Some(violation) = payload.downcast_ref::<Violation>() {
            return violation.clone();
        }
        if let Some(StateLost(error)) = payload.downcast_ref() {
            return Violation::new("state", format!("a store cannot read values that it evicted from memory: {error}"));
        }
        let message = CAUGHT.take().or_else(|| payload.downcast_ref().cloned()).unwrap_or_else(|| "no message".to_owned());
        Violation::new("panic", message)
    })
}

/// The text of a panic without its location, if the panic is one of the simulator's own assertions.
pub(crate) fn own_assertion_text(panic_message: &str) -> Option<&str> {
    let source_directory = file!().strip_suffix("panic_guard.rs")?;
    let (_location, text) = panic_message.strip_prefix("panicked at ")?.strip_prefix(source_directory)?.split_once(": ")?;
    Some(text)
}

/// Ends the enclosing [`catch_panic`] with a violation.
pub(crate) fn raise(kind: &'static str, message: String) -> ! {
    resume_unwind(Box::new(Violation::new(kind, message)))
}

/// Calls `body`, and hides its panics from an enclosing [`forbid_panics`]. The result is `None` after any panic.
pub(crate) fn ignore_panics<T>(body: impl FnOnce() -> T) -> Option<T> {
    let earlier_panic = CAUGHT.take();
    let result = forbid_panics(body);
    CAUGHT.set(earlier_panic);
    result.ok()
}

/// Like [`catch_panic`], but also fails for a panic that `body` has caught itself.
pub(crate) fn forbid_panics<T>(body: impl FnOnce() -> T) -> Result<T, Violation> {
    CAUGHT.set(None);
    let value = catch_panic(body)?;
    CAUGHT.take().map_or(Ok(value), |message| Err(Violation::new("panic", message)))
}
