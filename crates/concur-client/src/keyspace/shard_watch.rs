//! `ShardWatch` is a keyspace's watch in one shard, which continues in that shard's children after a growth.
//!
//! The children are opened only once the parent has sent its last change, so each key's changes stay in order.

use super::router::{Router, name_shard};
use crate::watch::ResumingWatch;
use crate::watch::read_ahead::BatchSender;
use crate::{ClientError, Store, Watch};
use concur_kv::keyspace::{ShardRange, WatchCursor};
use concur_kv::{KvError, RangeQuery, Revision};
use concur_kv_api::backend::{Batch, SingleStore};
use concur_kv_api::error::position_outdated;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::sync::Arc;

pub(super) struct ShardWatch {
    share: ShardRange,
    /// The program's watch, without its cursor.
    options: Watch,
    pub(super) stream: ResumingWatch,
}

impl ShardWatch {
    /// Opens a share's watch, or its children's if the shard has nothing more to deliver.
    pub(super) async fn open_or_inherit(router: Arc<Router>, share: ShardRange, watch: Watch) -> Result<Vec<Self>, ClientError> {
        let store = Store::of(router.client(&share.shard)?);
        let error = match Self::open(&store, &share, watch.clone()).await {
            Ok(opened) => return Ok(vec![opened]),
            Err(error) => error,
        };
        Self::open_children(&router, &share, &watch, error).await
    }

    pub(super) fn shard(&self) -> &str {
        &self.share.shard
    }

    /// Sends the changes of the shard, and then those of its descendants.
    pub(super) async fn forward(self, router: Arc<Router>, sender: BatchSender) {
        let mut running = FuturesUnordered::new();
        running.push(self.forward_until_replaced(&router, &sender));
        while let Some(children) = running.next().await {
            for child in children {
                running.push(child.forward_until_replaced(&router, &sender));
            }
        }
    }

    /// Returns the children's watches, or none if the watch has failed.
    async fn forward_until_replaced(mut self, router: &Router, sender: &BatchSender) -> Vec<Self> {
        let Some(end) = self.stream.forward_until_error(sender).await else { return Vec::new() };
        let mut position = WatchCursor::default();
        position.advance(self.shard(), self.stream.delivered_revision());
        let watch = self.options.clone().after(position);

        loop {
            let error = match Self::open_children(router, &self.share, &watch, end.clone()).await {
                Ok(children) => {
                    let names = children.iter().map(|child| child.shard().to_owned()).collect();
                    let last_batch = Batch { children: names, ..self.stream.batch(Vec::new()) };
                    return if sender.send(Ok(last_batch)).await.is_ok() { children } else { Vec::new() };
                }
                Err(error) => error,
            };
            if !self.stream.report_error(error, sender).await {
                return Vec::new();
            }
        }
    }

    async fn open(store: &Store, share: &ShardRange, mut watch: Watch) -> Result<Self, ClientError> {
        watch.key = share.key.clone();
        watch.range_end = share.range_end.clone();
        let options = watch.clone().starting_at(Revision::CURRENT);

        let stream = ResumingWatch::open(store.client().clone(), watch).await.map_err(|error| name_shard(&share.shard, error))?;
        Ok(Self { share: share.clone(), options, stream })
    }

    /// Opens the shards that have replaced a parent, at its position in the watch's cursor. Any other error is returned as it is.
    async fn open_children(router: &Router, parent: &ShardRange, watch: &Watch, error: ClientError) -> Result<Vec<Self>, ClientError> {
        let open_child = |store: Store, child: ShardRange| async move {
            let mut watch = watch.clone();
            if let Some(cursor) = &mut watch.cursor {
                if let Some(position) = cursor.start_revision(&parent.shard)
                    && Self::is_beyond_opening(&store, &child, position).await?
                {
                    return Err(position_outdated(&parent.shard));
                }
                cursor.inherit(&parent.shard, [child.shard.as_str()]);
            }
            Self::open(&store, &child, watch).await
        };
        router.repeat_in_children(parent.clone(), error, open_child).await
    }

    /// Whether a parent's position is beyond its child's first revision, which means that it is from another history. It would skip
    /// changes, and the parent may no longer exist to refuse it.
    async fn is_beyond_opening(store: &Store, child: &ShardRange, position: Revision) -> Result<bool, ClientError> {
        if position <= Revision::EMPTY {
            return Ok(false);
        }
        let probe = RangeQuery { revision: Revision(position.0 - 1), count_only: true, ..RangeQuery::range(&child.key, &child.range_end) };
        match store.run_strong_range(probe).await {
            Ok(_) | Err(ClientError::Store(KvError::FutureRevision)) => Ok(true),
            Err(ClientError::Store(KvError::Compacted)) => Ok(false),
            Err(error) => Err(name_shard(&child.shard, error)),
        }
    }
}
