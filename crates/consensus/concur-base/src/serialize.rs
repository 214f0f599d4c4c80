//! `Serialize` for IDs and frontiers, for status reports. Stored and transmitted data uses [`Wire`](crate::Wire) instead.

use crate::{Epoch, Frontier, GroupId, Lane, RangeSet, ReplicaId};
use serde_core::ser::{Serialize, SerializeStruct, Serializer};

macro_rules! serialize_as_number {
    ($($id:ty),+) => {$(
        impl Serialize for $id {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                self.0.serialize(serializer)
            }
        }
    )+};
}

serialize_as_number!(ReplicaId, Epoch, GroupId);

impl Serialize for Frontier {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { epoch, lanes } = self;
        let mut fields = serializer.serialize_struct("Frontier", 2)?;
        fields.serialize_field("epoch", epoch)?;
        fields.serialize_field("lanes", lanes)?;
        fields.end()
    }
}

impl Serialize for Lane {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { below, beyond } = self;
        let mut fields = serializer.serialize_struct("Lane", 2)?;
        fields.serialize_field("below", below)?;
        fields.serialize_field("beyond", beyond)?;
        fields.end()
    }
}

/// A list of ranges, each with an inclusive `start` and an exclusive `end`.
impl Serialize for RangeSet {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_seq(self.iter())
    }
}
