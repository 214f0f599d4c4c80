//! Erasure: the forms of `concur erase`.
//!
//! `concur-client` carries them out, in `admin/erasure`.

pub(crate) mod erase;
pub(crate) mod repetition;
pub(crate) mod within;
