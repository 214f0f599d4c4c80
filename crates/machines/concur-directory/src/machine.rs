//! The directory as a replicated state machine.

use crate::{AuditLog, Author, Command, Directory, DirectoryError, Operators, Successions};
use bytes::Bytes;
use concur_core::internal::fnv1a;
use concur_core::{ApplyContext, Change, Corrupt, Footprint, StateMachine, Wire};

/// The key of the state without the audit log. Its number is the version of the encoding.
const STATE_KEY: Bytes = Bytes::from_static(b"directory/2");
/// The key of the dropped voters. It exists only while a group has a record, which may be empty.
const DROPPED_VOTERS_KEY: Bytes = Bytes::from_static(b"dropped-voters/1");
/// The key of the namespaces that were founded or replanned with geography. It exists only while there are any.
const GEOGRAPHY_KEY: Bytes = Bytes::from_static(b"geography/1");
/// The key of the keyspaces. It exists only while there are any.
const KEYSPACES_KEY: Bytes = Bytes::from_static(b"keyspaces/1");
/// The key of the moved nodes' fences. It exists only while there are any.
const FENCES_KEY: Bytes = Bytes::from_static(b"node-fences/1");
/// The key of the listings. It exists only while there are any.
const LISTINGS_KEY: Bytes = Bytes::from_static(b"node-list/1");
/// The key of the operators. It is absent until there are any, because earlier releases reject it.
const OPERATORS_KEY: Bytes = Bytes::from_static(b"operators/1");
/// The key of the progress of erasures with a deadline. It exists only while there is any.
const PURGES_KEY: Bytes = Bytes::from_static(b"purges/1");
/// The key of the previous placements. It exists only while there are any.
const PLACEMENTS_KEY: Bytes = Bytes::from_static(b"placements/1");
/// The key of the preferred voters. It exists only while there are any.
const PREFERRED_VOTERS_KEY: Bytes = Bytes::from_static(b"preferred-voters/1");
/// The key of the orders of quorums. It exists only while there are any.
const QUORUM_ORDERS_KEY: Bytes = Bytes::from_static(b"quorum-orders/1");
/// The key of the state that only a recovered directory has.
const RECOVERY_KEY: Bytes = Bytes::from_static(b"directory/recovery/1");
/// The key of the gaps of restores. It is absent until there are any.
const GAPS_KEY: Bytes = Bytes::from_static(b"restore-gaps/1");
/// The key of the exemptions. It exists only while the cluster is closed.
const EXEMPTIONS_KEY: Bytes = Bytes::from_static(b"operators/exemptions/1");
/// The key of the grace period. It is absent until that is set.
const STRICT_ACCESS_KEY: Bytes = Bytes::from_static(b"operators/strict/1");
/// The key of the successions. It exists only while there are any.
const SUCCESSIONS_KEY: Bytes = Bytes::from_static(b"successions/1");
/// The key of the granted tie-breaks. It exists only while there are any.
const TIE_BREAKS_KEY: Bytes = Bytes::from_static(b"tie-breaks/1");
/// The key of the transaction scopes. It is absent until there are any.
const SCOPES_KEY: Bytes = Bytes::from_static(b"txn-scopes/1");
/// The key of the stated zones. It is absent until there are any.
const ZONES_KEY: Bytes = Bytes::from_static(b"zones/1");

impl Command {
    /// Encodes the command for the log. With a [fingerprint](Directory::fingerprint), or from feature level 7 an
    /// [intent id](Directory::intent_id), it applies only while that is unchanged.
    pub fn encode(self, fingerprint: Option<u64>) -> Bytes {
        self.encode_for("", fingerprint)
    }

    /// Like [`encode`](Self::encode), with the name of the operator for the audit log.
    pub fn encode_for(self, operator: &str, fingerprint: Option<u64>) -> Bytes {
        (fingerprint, operator.to_owned(), self).to_bytes()
    }

    /// Decodes the reply to an encoded command.
    ///
    /// # Errors
    ///
    /// The reason why the directory rejected the command.
    pub fn decode_reply(reply: &Bytes) -> Result<(), DirectoryError> {
        Option::<DirectoryError>::from_bytes(reply).unwrap_or(Some(DirectoryError::Conflict)).map_or(Ok(()), Err)
    }
}

impl StateMachine for Directory {
    fn footprint(&self, _command: &[u8]) -> Footprint {
        Footprint::Everything
    }

    fn apply(&mut self, command: &Bytes, context: &ApplyContext) -> Bytes {
        let result = match <(Option<u64>, String, Command)>::from_bytes(command) {
            Ok((Some(fingerprint), ..)) if fingerprint != self.fingerprint() && fingerprint != self.intent_id() => {
                Err(DirectoryError::Conflict)
            }
            Ok((_, operator, command)) => self.execute_as(command, &Author { time_ms: context.time_ms, operator }),
            Err(_) => Err(DirectoryError::Invalid("cannot decode the command".into())),
        };
        result.err().to_bytes()
    }

    /// Returns the whole directory, without the audit log.
    fn query(&self, _query: &[u8]) -> Bytes {
        self.to_bytes()
    }

    fn digest(&self) -> u64 {
        self.image().fold(0, |digest: u64, (_, value)| digest.rotate_left(1) ^ fnv1a(&value[..]))
    }

    fn digest_version(&self) -> Option<u32> {
        None
    }

    fn changes(&mut self) -> Vec<Change> {
        let blocks = self.audit.take_changed_blocks().into_iter().map(|(number, block)| (block_key(number), block));
        let dropped_voters =
            (self.version > 0 && self.dropped_voters.is_empty()).then_some(Change { key: DROPPED_VOTERS_KEY, value: None });
        let geography = (self.version > 0 && self.geographic_ids.is_empty()).then_some(Change { key: GEOGRAPHY_KEY, value: None });
        let keyspaces = (self.version > 0 && self.keyspaces.is_empty()).then_some(Change { key: KEYSPACES_KEY, value: None });
        let exemptions = (self.version > 0 && self.access_exemptions.is_none()).then_some(Change { key: EXEMPTIONS_KEY, value: None });
        let fences = (self.version > 0 && self.node_fences.is_empty()).then_some(Change { key: FENCES_KEY, value: None });
        let listings = (self.version > 0 && self.listings.is_empty()).then_some(Change { key: LISTINGS_KEY, value: None });
        let placements = (self.version > 0).then(|| Change { key: PLACEMENTS_KEY, value: self.placements_entry().map(|(_, value)| value) });
        let preferred_voters =
            (self.version > 0).then(|| Change { key: PREFERRED_VOTERS_KEY, value: self.preferred_voters_entry().map(|(_, value)| value) });
        let purges = (self.version > 0).then(|| Change { key: PURGES_KEY, value: self.purges_entry().map(|(_, value)| value) });
        let quorum_orders =
            (self.version > 0).then(|| Change { key: QUORUM_ORDERS_KEY, value: self.quorum_orders_entry().map(|(_, value)| value) });
        let gaps = (self.version > 0).then(|| Change { key: GAPS_KEY, value: self.gaps_entry().map(|(_, value)| value) });
        let successions =
            (self.version > 0).then(|| Change { key: SUCCESSIONS_KEY, value: self.successions_entry().map(|(_, value)| value) });
        let tie_breaks = (self.version > 0).then(|| Change { key: TIE_BREAKS_KEY, value: self.tie_breaks_entry().map(|(_, value)| value) });
        blocks
            .chain(self.state_entries())
            .map(|(key, value)| Change { key, value: Some(value) })
            .chain(dropped_voters)
            .chain(geography)
            .chain(keyspaces)
            .chain(exemptions)
            .chain(fences)
            .chain(listings)
            .chain(placements)
            .chain(preferred_voters)
            .chain(purges)
            .chain(quorum_orders)
            .chain(gaps)
            .chain(successions)
            .chain(tie_breaks)
            .chain(self.scopes_entry().map(|(key, value)| Change { key, value: Some(value) }))
            .chain(self.zones_entry().map(|(key, value)| Change { key, value: Some(value) }))
            .collect()
    }

    fn image(&self) -> Box<dyn Iterator<Item = (Bytes, Bytes)> + '_> {
        Box::new(
            self.audit
                .blocks_from(0)
                .map(|(number, block)| (block_key(number), block))
                .chain(self.state_entries())
                .chain(self.placements_entry())
                .chain(self.preferred_voters_entry())
                .chain(self.purges_entry())
                .chain(self.quorum_orders_entry())
                .chain(self.gaps_entry())
                .chain(self.successions_entry())
                .chain(self.tie_breaks_entry())
                .chain(self.scopes_entry())
                .chain(self.zones_entry()),
        )
    }

    fn load(&mut self, entries: &mut dyn Iterator<Item = (Bytes, Bytes)>) -> Result<(), Corrupt> {
        let (mut directory, mut blocks, mut operators) = (Self::default(), Vec::new(), Operators::default());
        for (key, value) in entries {
            if key == block_key(blocks.len()) {
                blocks.push(value);
            } else if key == STATE_KEY {
                directory = Self::from_bytes(&value)?;
            } else if key == RECOVERY_KEY {
                directory.recovery = Wire::from_bytes(&value)?;
            } else if key == DROPPED_VOTERS_KEY {
                directory.dropped_voters = Wire::from_bytes(&value)?;
            } else if key == GEOGRAPHY_KEY {
                directory.geographic_ids = Wire::from_bytes(&value)?;
            } else if key == KEYSPACES_KEY {
                directory.keyspaces = Wire::from_bytes(&value)?;
            } else if key == FENCES_KEY {
                directory.node_fences = Wire::from_bytes(&value)?;
            } else if key == LISTINGS_KEY {
                directory.listings = Wire::from_bytes(&value)?;
            } else if key == OPERATORS_KEY {
                operators = Operators::from_bytes(&value)?;
            } else if key == STRICT_ACCESS_KEY {
                directory.strict_access_grace_s = Some(Wire::from_bytes(&value)?);
            } else if key == EXEMPTIONS_KEY {
                directory.access_exemptions = Some(Wire::from_bytes(&value)?);
            } else if key == PLACEMENTS_KEY {
                directory.previous_placements = Wire::from_bytes(&value)?;
            } else if key == PREFERRED_VOTERS_KEY {
                directory.preferred_voters = Wire::from_bytes(&value)?;
            } else if key == PURGES_KEY {
                directory.erasure_progress = Wire::from_bytes(&value)?;
            } else if key == QUORUM_ORDERS_KEY {
                directory.quorum_orders = Wire::from_bytes(&value)?;
            } else if key == GAPS_KEY {
                directory.restore_gaps = Wire::from_bytes(&value)?;
            } else if key == SUCCESSIONS_KEY {
                directory.successions = Wire::from_bytes(&value)?;
            } else if key == ZONES_KEY {
                directory.zones = Wire::from_bytes(&value)?;
            } else if key == TIE_BREAKS_KEY {
                directory.tie_breaks = Wire::from_bytes(&value)?;
            } else if key == SCOPES_KEY {
                directory.scope_orders = Wire::from_bytes(&value)?;
            } else {
                return Err(Corrupt::new("the directory's state has unknown entries"));
            }
        }
        *self = Self { audit: AuditLog::from_blocks(blocks)?, operators, ..directory };
        Ok(())
    }
}

impl Directory {
    fn placements_entry(&self) -> Option<(Bytes, Bytes)> {
        (!self.previous_placements.is_empty()).then(|| (PLACEMENTS_KEY, self.previous_placements.to_bytes()))
    }

    fn preferred_voters_entry(&self) -> Option<(Bytes, Bytes)> {
        (!self.preferred_voters.is_empty()).then(|| (PREFERRED_VOTERS_KEY, self.preferred_voters.to_bytes()))
    }

    fn purges_entry(&self) -> Option<(Bytes, Bytes)> {
        (!self.erasure_progress.is_empty()).then(|| (PURGES_KEY, self.erasure_progress.to_bytes()))
    }

    fn quorum_orders_entry(&self) -> Option<(Bytes, Bytes)> {
        (!self.quorum_orders.is_empty()).then(|| (QUORUM_ORDERS_KEY, self.quorum_orders.to_bytes()))
    }

    fn gaps_entry(&self) -> Option<(Bytes, Bytes)> {
        (self.restore_gaps != Default::default()).then(|| (GAPS_KEY, self.restore_gaps.to_bytes()))
    }

    fn successions_entry(&self) -> Option<(Bytes, Bytes)> {
        (self.successions != Successions::default()).then(|| (SUCCESSIONS_KEY, self.successions.to_bytes()))
    }

    fn tie_breaks_entry(&self) -> Option<(Bytes, Bytes)> {
        (!self.tie_breaks.is_empty()).then(|| (TIE_BREAKS_KEY, self.tie_breaks.to_bytes()))
    }

    fn scopes_entry(&self) -> Option<(Bytes, Bytes)> {
        (!self.scope_orders.is_empty()).then(|| (SCOPES_KEY, self.scope_orders.to_bytes()))
    }

    fn zones_entry(&self) -> Option<(Bytes, Bytes)> {
        (!self.zones.is_empty()).then(|| (ZONES_KEY, self.zones.to_bytes()))
    }

    fn state_entries(&self) -> impl Iterator<Item = (Bytes, Bytes)> {
        let state = (self.version > 0).then(|| (STATE_KEY, self.to_bytes()));
        let recovery = (self.recovery.history.0 > 0).then(|| (RECOVERY_KEY, self.recovery.to_bytes()));
        let listings = (!self.listings.is_empty()).then(|| (LISTINGS_KEY, self.listings.to_bytes()));
        state
            .into_iter()
            .chain(recovery)
            .chain((!self.dropped_voters.is_empty()).then(|| (DROPPED_VOTERS_KEY, self.dropped_voters.to_bytes())))
            .chain((!self.geographic_ids.is_empty()).then(|| (GEOGRAPHY_KEY, self.geographic_ids.to_bytes())))
            .chain((!self.keyspaces.is_empty()).then(|| (KEYSPACES_KEY, self.keyspaces.to_bytes())))
            .chain((!self.node_fences.is_empty()).then(|| (FENCES_KEY, self.node_fences.to_bytes())))
            .chain(listings)
            .chain((self.operators.change_count > 0).then(|| (OPERATORS_KEY, self.operators.to_bytes())))
            .chain(self.access_exemptions.as_ref().map(|exemptions| (EXEMPTIONS_KEY, exemptions.to_bytes())))
            .chain(self.strict_access_grace_s.map(|grace_s| (STRICT_ACCESS_KEY, grace_s.to_bytes())))
    }
}

/// The key of a block of the audit log. The blocks sort in order, and before the state.
fn block_key(number: usize) -> Bytes {
    format!("audit/{number:016x}").into()
}
