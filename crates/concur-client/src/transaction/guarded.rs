//! Commits parts whose conditions are their guards.

use super::TransactionOutcome;
use super::calls::TICKET_REUSE_TIME;
use super::driver::{Driver, new_age};
use crate::{Client, ClientError};
use concur_kv::Txn;
use concur_kv::cross_txn::{CrossError, Guard, StoreId};
use std::time::Duration;

impl Client {
    /// The store's current id, for a guard; `None` if the store is below the feature level that has the history's guard.
    pub(crate) async fn id_at_history_level(&self) -> Result<Option<StoreId>, ClientError> {
        let ticket = self.ticket(Duration::ZERO, true, self.deadline()).await.map_err(|error| self.with_name(error))?;
        Ok(ticket.has_history.then_some(ticket.id.home))
    }
}

/// The first part is the home's. A single part needs no scope.
pub(crate) async fn commit_guarded(parts: Vec<(Client, (Txn, Guard))>) -> Result<TransactionOutcome, ClientError> {
    let (clients, (txns, guards)): (Vec<_>, (Vec<_>, Vec<_>)) = parts.into_iter().unzip();
    let home = clients.first().ok_or(CrossError::InvalidParts)?;
    let deadline = home.deadline();
    let ticket = home.ticket(TICKET_REUSE_TIME, true, deadline).await.map_err(|error| home.with_name(error))?;

    let age = new_age();
    let driver = Driver::new(clients, age, deadline);
    let coordinator = driver.coordinator(txns, 0, ticket)?.with_guards(age, guards);
    driver.run(coordinator).await?.result
}
