//! Applies commands and answers queries: the application's, and those of its collections.

use super::Typed;
use super::transaction::{for_each_collection, with_collection};
use crate::collections::Collection;
use crate::encoding::{Rejection, decode_request, encode_reply, split_version};
use crate::lossy_option::has_lossy_option;
use crate::machine::{Context, Machine};
use crate::requests::{CollectionQuery, OutboxCommand, decode_command, split_caller};
use crate::versions::Announcement;
use bytes::Bytes;

impl<M: Machine> Typed<M> {
    pub(super) fn apply_command(&mut self, command: &[u8], time_ms: u64) -> Result<Bytes, Rejection> {
        if Announcement::matches(command) {
            let (_, payload) = split_version(command)?;
            self.set_versions(self.versions.after(&decode_request(payload)?));
            self.refresh_overview();
            return Ok(encode_reply(()));
        }

        let (caller, command) = split_caller(command);
        let context = Context::new(time_ms, self.versions.active, caller);
        if let Some((outbox, step)) = OutboxCommand::parse(command) {
            return self.apply_outbox_command(&outbox, &step, &context);
        }

        self.versions.require(split_version(command)?.0)?;
        let (reply, is_lossy) = self.apply_atomically(&context, |state| {
            let reply = state.apply(decode_command::<M>(command)?, &context);
            Ok((encode_reply(&reply), has_lossy_option(&reply)))
        })?;
        self.monitor.report.get_mut().lossy_reply_count += u64::from(is_lossy);
        Ok(reply)
    }

    fn apply_outbox_command(&mut self, name: &str, step: &OutboxCommand, context: &Context) -> Result<Bytes, Rejection> {
        let versions = self.versions.clone();
        let reply = self.apply_atomically(context, |state| {
            let reply = with_collection(state, name, |collection| match collection {
                // Until its first use, some member may lack the outbox, and reply that the command is malformed.
                Collection::Outbox(outbox) if outbox.was_used() => Some(match step {
                    OutboxCommand::Claim { count_max, lease_ms } => Ok(encode_reply(outbox.claim(*count_max, *lease_ms))),
                    OutboxCommand::Complete(claim, _) => outbox.complete(claim).map(encode_reply),
                    OutboxCommand::Retry(claim) => outbox.retry(claim).map(encode_reply),
                }),
                _ => None,
            })??;

            if let OutboxCommand::Complete(_, Some(follow_up)) = step {
                versions.require(split_version(&follow_up.0)?.0)?;
                state.apply(decode_command::<M>(&follow_up.0)?, context);
                // A full outbox could never drain if it rejected follow-ups.
                for_each_collection(state, |_, collection| {
                    if let Collection::Outbox(outbox) = collection {
                        outbox.allow_twice_the_limit();
                    }
                });
            }
            Ok(reply)
        })?;

        // The rollback has also undone the completion, but the effect was delivered.
        if let OutboxCommand::Complete(claim, Some(_)) = step
            && context.is_rejected()
        {
            let context = Context::new(context.time_ms, context.version, b"");
            return self.apply_outbox_command(name, &OutboxCommand::Complete(*claim, None), &context);
        }
        Ok(reply)
    }

    pub(super) fn answer(&self, query: &[u8]) -> Result<Bytes, Rejection> {
        match CollectionQuery::parse(query) {
            Some(CollectionQuery::Events(name, cursor)) => {
                with_collection(self.state.borrow_mut().get_mut(), &name, |collection| match collection {
                    Collection::Events(events) => Some(events.read(cursor).map(encode_reply)),
                    _ => None,
                })?
            }
            Some(CollectionQuery::HasDueEffects(name)) => {
                with_collection(self.state.borrow_mut().get_mut(), &name, |collection| match collection {
                    Collection::Outbox(outbox) => Some(encode_reply(outbox.due_sequences().next().is_some())),
                    _ => None,
                })
            }
            None => {
                let answer = self.state().query(decode_request(query)?);
                self.monitor.report.borrow_mut().lossy_reply_count += u64::from(has_lossy_option(&answer));
                Ok(encode_reply(answer))
            }
        }
    }
}
