//! Carries out the calls that a [`Store`] shares with the other kinds of store.

use super::Store;
use crate::error::ClientError;
use crate::retry::random_nonzero;
use crate::transaction::function::put_with_ttl;
use crate::transaction::function_run::record_plain_command;
use crate::transaction::view::Source;
use crate::watch::ResumingWatch;
use crate::watch::read_ahead::{ReadAhead, forward_batches};
use concur_base::{Confirmation, Epoch, ReadOptions, Wire};
use concur_kv::keyspace::WatchCursor;
use concur_kv::{Answer, Command, LeaseId, Put, Query, Reply, Revision};
use concur_kv_api::backend::{Batches, SingleStore, decode_reply};
use concur_kv_api::{KeyValueStore, Stamped, Watch};

impl KeyValueStore for Store {}

impl SingleStore for Store {
    fn namespace_name(&self) -> &str {
        self.client.namespace()
    }

    fn latest_history(&self) -> Option<Epoch> {
        let (token, group) = self.client.inner.token_tracker.latest_response()?;
        self.client.cursor_history(&token, group)
    }

    async fn run_command(&self, command: Command) -> Result<(Stamped<Reply>, Option<Confirmation>), ClientError> {
        let command = match command {
            // A collision of random IDs is practically impossible.
            Command::LeaseGrant { id: LeaseId(0), ttl_s } => {
                Command::LeaseGrant { id: LeaseId((random_nonzero() >> 1).max(1) as i64), ttl_s }
            }
            command => command,
        };
        let (encoded, deadline) = (command.to_bytes(), self.client.deadline());
        let execute = || async {
            let (Stamped { value, stamp }, confirmation) = self.client.execute_until(encoded.clone(), deadline).await?;
            Ok((Stamped { value: decode_reply(&value)?, stamp }, confirmation))
        };
        let (reply, confirmation) = self.client.inner.with_login(deadline, execute).await?;
        record_plain_command(self.client.namespace(), &command, &reply.value);
        Ok((reply, confirmation))
    }

    fn run_query(&self, options: ReadOptions, query: Query) -> impl Future<Output = Result<Stamped<Answer>, ClientError>> + Send {
        self.query_within(options, query, None)
    }

    async fn run_put_with_ttl(&self, put: Put, ttl_s: i64) -> Result<Revision, ClientError> {
        put_with_ttl(Source::Store(self.client.clone()), self.client.deadline(), put, ttl_s).await
    }

    async fn run_watch(&self, watch: Watch) -> Result<(Batches, WatchCursor), ClientError> {
        let mut read_ahead = ReadAhead::new(watch.cursor.clone().unwrap_or_default());
        let opened = ResumingWatch::open(self.client.clone(), watch).await?;
        read_ahead.record_start(&opened);
        read_ahead.spawn(|sender| forward_batches(opened, sender));
        Ok(read_ahead.finish())
    }
}
