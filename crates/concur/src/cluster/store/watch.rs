//! The watch of a store at one member. It ends with that member, and its cursor then continues at another.

use super::Store;
use concur_base::{Epoch, ErrorCause, Level};
use concur_kv::keyspace::WatchCursor;
use concur_kv::{Account, RangeQuery, Revision};
use concur_kv_api::backend::{Batch, Batches, SingleStore, advance_cursor, at_level, change, check_history, start_revision};
use concur_kv_api::error::position_outdated;
use concur_kv_api::{ClientError, Failure, Watch};
use concur_kv_service::StoreRequestError;
use concur_kv_service::watch::{KeyChange, Subscription, WatchSpec, WatchUpdate};
use std::fmt::Display;
use std::sync::Arc;
use tokio_stream::StreamExt;

pub(super) async fn open(store: &Store, watch: Watch) -> Result<(Batches, WatchCursor), ClientError> {
    let namespace = store.inner.namespace.clone();
    let start = start_revision(&watch, &namespace);
    let history = read_history(store, watch.cursor.as_ref()).await?;

    let Watch { key, range_end, previous, cursor, .. } = watch;
    let spec = WatchSpec {
        key,
        range_end,
        start_revision: start.0,
        prev_kv: previous,
        account: Account::Node,
        // The cursor of an idle watch then advances at the member's interval of progress notifications, and needs no timer here.
        progress_notify: true,
        revision_info: true,
        ..WatchSpec::default()
    };
    // The watch does not require a leader: nothing changes without one, and the watch continues once a leader is elected.
    let mut subscription = Subscription::open(&store.inner.service, spec, false).await.map_err(|error| match error {
        StoreRequestError::Busy => ClientError::NotDone(Failure::new(ErrorCause::Overloaded, error.to_string())),
        error => member_gone(error),
    })?;

    // The first update confirms the watch, and has no changes.
    let created = subscription.next().await.ok_or_else(|| member_gone("the member has stopped"))?;
    let mut cursor = cursor.unwrap_or_default();
    // The store may not have reached the start yet.
    let revision = to_batch(&namespace, history, created)?.revision.max(Revision(start.0 - 1));
    advance_cursor(&mut cursor, &namespace, revision, history);
    Ok((Box::pin(subscription.map(move |update| to_batch(&namespace, history, update))), cursor))
}

/// The store's history, in which the cursor must lie. Only a strong read can tell a restored store from a member that lags.
async fn read_history(store: &Store, cursor: Option<&WatchCursor>) -> Result<Option<Epoch>, ClientError> {
    let level = if cursor.is_some() { Level::Strong } else { Level::Eventual };
    let answer = store.run_range(at_level(level), RangeQuery { count_only: true, ..RangeQuery::key("\0") }).await?.value;
    let (namespace, history) = (store.namespace_name(), store.latest_history());

    if let Some(cursor) = cursor {
        check_history(namespace, cursor.history(namespace), history)?;
        let is_ahead = cursor.start_revision(namespace) > Some(answer.revision.next());
        if is_ahead && !store.inner.service.serving_state().is_per_key() {
            return Err(position_outdated(namespace));
        }
    }
    Ok(history)
}

fn to_batch(namespace: &Arc<str>, history: Option<Epoch>, update: WatchUpdate) -> Result<Batch, ClientError> {
    let to_change = |KeyChange { key, value, revision, previous, is_previous_compacted, revision_info }| {
        change(namespace, Revision(revision.cast_signed()), key, value, previous, is_previous_compacted, revision_info.as_deref())
    };
    match update {
        WatchUpdate::Changes(changes, revision) => Ok(Batch {
            children: Vec::new(),
            namespace: namespace.clone(),
            history,
            changes: changes.into_iter().map(to_change).collect(),
            revision: Revision(revision.cast_signed()),
        }),
        WatchUpdate::Compacted(oldest) => Err(ClientError::Compacted { oldest: Revision(oldest.cast_signed()) }),
        WatchUpdate::Denied(error) => Err(error.into()),
        WatchUpdate::Ended(reason) => Err(ClientError::Refused(reason.into())),
        WatchUpdate::Unavailable(reason) => Err(member_gone(reason)),
    }
}

fn member_gone(reason: impl Display) -> ClientError {
    let message =
        format!("this member no longer serves the watch: {reason}. Continue at another, with `Watch::after` and `Watcher::cursor`");
    ClientError::Refused(message.into())
}
