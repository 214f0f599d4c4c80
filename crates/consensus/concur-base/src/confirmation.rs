//! `Confirmation` reports which members have applied a write, in a namespace whose execution is `everywhere`.

/// The outcome of waiting for every member to apply a write.
///
/// The write is committed and durable on a quorum in any case. Every member that is not listed has also applied it, so a local read there
/// sees it without a read token.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
#[non_exhaustive]
pub struct Confirmation {
    /// The names of the members that did not confirm in time, whether they are connected or not.
    pub unconfirmed: Vec<String>,
}

impl Confirmation {
    /// Creates a confirmation by all members except these.
    pub fn new(unconfirmed: Vec<String>) -> Self {
        Self { unconfirmed }
    }

    /// Whether every member has applied the write.
    pub fn is_complete(&self) -> bool {
        self.unconfirmed.is_empty()
    }
}
