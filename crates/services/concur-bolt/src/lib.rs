//! A reader and a writer for bbolt database files, the format of etcd's snapshots.
//!
//! Internal: only the items that public crates such as `concur` re-export are stable.
//!
//! A file is a sequence of fixed-size pages. A page header has the page number, the kind, the element count, and the number of overflow
//! pages (for large values). Pages 0 and 1 are *meta* pages; the valid one with the higher transaction id points to the root. From the
//! root, *branch* pages lead to *leaf* pages, all sorted by key. The root's leaves hold *buckets*. Each bucket is a tree of its own or, if
//! it is small, an inline leaf.
//!
//! | part | fields and their sizes in bytes, all little-endian |
//! | --- | --- |
//! | page | number (8), kind (2), element count (2), overflow (4), elements, keys and values |
//! | meta | magic (4), version (4), page size (4), flags (4), root (8), sequence (8), free list (8), pages (8), transaction (8), FNV-1a (8) |
//! | leaf element | flags (4), relative key offset (4), key length (4), value length (4) |
//! | branch element | relative key offset (4), key length (4), page (8) |
//! | bucket | root (8), sequence (8), and an inline leaf page if the root is 0 |
//!
//! [`Writer`] builds a file from sorted entries in one pass, with one page per tree level in memory. The meta pages come first and must
//! point to the root, so a file is written twice: a dry run computes its [`Layout`], and the second run produces the output. [`Reader`]
//! reads untrusted files. It validates every number before use, visits no more pages than the file has, and reports the page in its errors.
//! [`Trailer`] and [`HashingWriter`](trailer::HashingWriter) handle the SHA-256 that etcd appends to a snapshot.
//!
//! Out of scope: in-place updates, free pages, nested buckets (etcd has none), and the meaning of the buckets.

mod reader;
pub mod trailer;
mod writer;

pub use reader::{Entries, Reader};
pub use trailer::Trailer;
pub use writer::{BucketWriter, Layout, Writer};

use std::io;

/// The page size of written files.
pub const PAGE_BYTES: usize = 4096;
/// bbolt's maximum key length.
pub const KEY_BYTES_MAX: usize = 32768;
/// This crate's maximum value length, which is far above etcd's request size limit.
pub const VALUE_BYTES_MAX: usize = 256 << 20;

const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
const PAGE_HEADER_BYTES: usize = 16;
const META_BYTES: usize = 64;
const ELEMENT_BYTES: usize = 16;
const BUCKET_HEADER_BYTES: usize = 16;

const BRANCH_PAGE: u16 = 0x01;
const LEAF_PAGE: u16 = 0x02;
const META_PAGE: u16 = 0x04;
const FREE_LIST_PAGE: u16 = 0x10;

/// Marks a leaf element as a bucket.
const BUCKET_FLAG: u32 = 0x01;

/// An error in reading or writing a bbolt file.
#[derive(Debug, thiserror::Error)]
pub enum BoltError {
    /// An I/O operation failed.
    #[error("I/O error: {0}")]
    Io(#[from] io::Error),
    /// Neither of the first two pages is a valid meta page.
    #[error("it is not a bbolt database")]
    NotDatabase,
    /// The file is corrupt or incomplete.
    #[error("page {page} is damaged: {what}")]
    Damaged {
        /// The page.
        page: u64,
        /// A description of the corruption.
        what: &'static str,
    },
    /// The trailer does not match the hash of the database.
    #[error("its SHA-256 does not match its contents")]
    HashMismatch,
    /// There is no trailer.
    #[error("it has no SHA-256 trailer")]
    HashMissing,
    /// The input cannot be written as a bbolt file.
    #[error("it cannot be written: {0}")]
    InvalidInput(&'static str),
}

/// The FNV-1a checksum of meta pages.
fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, &byte| (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3))
}
