//! [`KeyValueStore`] has the calls that every kind of store accepts.

use crate::backend::Backend;

/// The calls that a member's store, a client's store and a keyspace share. A function that takes this trait accepts all three.
///
/// Each type also has the calls as its own methods, so only generic code imports the trait. Other crates cannot implement it.
///
/// A failed call returns a [`ClientError`](crate::ClientError), which says whether a write may have had an effect.
pub trait KeyValueStore: Backend + Clone + Send + 'static {
    crate::store_calls!();
}

/// Defines the calls with a visibility: once in the trait, and once as the methods of each type.
#[macro_export]
macro_rules! store_calls {
    ($($visibility:ident)?) => {
        /// Reads a key, which is `None` if it does not exist. The default level is `strong`.
        $($visibility)? fn get(&self, key: impl AsRef<[u8]>) -> $crate::ReadCall<'_, Option<$crate::backend::KeyValue>> {
            $crate::backend::read(self, $crate::backend::RangeQuery::key(key))
        }

        /// Reads all keys with a prefix, in order. A `strong` read sees them at one instant, also in a keyspace.
        $($visibility)? fn get_prefix(&self, prefix: impl AsRef<[u8]>) -> $crate::ReadCall<'_, $crate::Listing> {
            $crate::backend::read(self, $crate::backend::RangeQuery::prefix(prefix))
        }

        /// Reads the keys from `start` to just before `end`, like [`get_prefix`](Self::get_prefix). The end `"\0"` sets no bound,
        /// and an empty end selects only `start`.
        $($visibility)? fn range(&self, start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> $crate::ReadCall<'_, $crate::Listing> {
            $crate::backend::read(self, $crate::backend::RangeQuery::range(start, end))
        }

        /// Writes a key. The write ends the key's earlier lease or TTL.
        $($visibility)? fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> $crate::PutCall<'_> {
            $crate::backend::put(self, $crate::backend::Put::new(key, value))
        }

        /// Deletes a key. A missing key is not an error.
        $($visibility)? fn delete(&self, key: impl AsRef<[u8]>) -> $crate::DeleteCall<'_> {
            $crate::backend::delete(self, Ok($crate::backend::DeleteRange::key(key)))
        }

        /// Deletes all keys with a prefix, atomically. An empty prefix is refused: all keys are the range from `"\0"` to `"\0"`.
        $($visibility)? fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> $crate::DeleteCall<'_> {
            $crate::backend::delete(self, $crate::backend::prefix_deletion(prefix.as_ref()))
        }

        /// Deletes the keys from `start` to just before `end`, atomically. The bounds are those of [`range`](Self::range).
        $($visibility)? fn delete_range(&self, start: impl AsRef<[u8]>, end: impl AsRef<[u8]>) -> $crate::DeleteCall<'_> {
            $crate::backend::delete(self, Ok($crate::backend::DeleteRange::range(start, end)))
        }

        /// Runs a transaction, such as a compare-and-swap: `Txn::when([Compare::unchanged(&entry)]).then([Put::new(key, value)])`.
        /// Without writes, it is a `strong` read.
        ///
        /// # Errors
        ///
        /// A false condition is not an error, so check the result's `succeeded`. A keyspace refuses `otherwise`, nesting, `prev_kv`
        /// and a read after a write.
        $($visibility)? fn txn(
            &self,
            txn: $crate::backend::Txn,
        ) -> impl Future<Output = Result<$crate::TxnResult, $crate::ClientError>> + Send + '_ {
            $crate::backend::Backend::send_txn(self, txn)
        }

        /// Lists the retained changes of a key or a range, with their times and authors. To read the keys as they were, use
        /// [`get`](Self::get) or [`get_prefix`](Self::get_prefix) with the option `at`.
        $($visibility)? fn history(&self, filter: $crate::HistoryFilter) -> $crate::HistoryPages<'_> {
            $crate::backend::history(self, filter)
        }

        /// Watches a key or a range of keys. It returns once the watch is created, so no later change is missed.
        ///
        /// # Errors
        ///
        /// `Refused` in a namespace that is ordered per key, and for a cursor from another store or from before a restore. If the watch
        /// starts before the store's history, `Compacted` is usually the watcher's first item, and not the error of this call.
        $($visibility)? fn watch(
            &self,
            watch: $crate::Watch,
        ) -> impl Future<Output = Result<$crate::Watcher, $crate::ClientError>> + Send + '_ {
            $crate::backend::watch(self, watch)
        }
    };
}
