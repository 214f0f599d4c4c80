//! `AclTable` keeps one copy of each distinct ACL, for as long as a node uses it.

use crate::Acl;
use crate::acl::acl_bytes;
use crate::arena::Arena;
use std::collections::BTreeMap;
use std::sync::Arc;

/// Identifies an ACL on this replica only.
#[derive(Debug, Clone, Copy)]
pub(crate) struct AclId(u32);

#[derive(Debug, Default)]
pub(crate) struct AclTable {
    ids: BTreeMap<Arc<[Acl]>, AclId>,
    /// Each ACL, with the number of nodes that use it, and its size.
    entries: Arena<(Arc<[Acl]>, u32, usize)>,
}

impl AclTable {
    pub(crate) fn get(&self, id: AclId) -> &Arc<[Acl]> {
        &self.entries[id.0].0
    }

    pub(crate) fn bytes(&self, id: AclId) -> usize {
        self.entries[id.0].2
    }

    pub(crate) fn acquire(&mut self, acl: &[Acl]) -> AclId {
        if let Some(&id) = self.ids.get(acl) {
            self.entries[id.0].1 += 1;
            return id;
        }
        let acl = Arc::<[Acl]>::from(acl);
        let id = AclId(self.entries.insert((acl.clone(), 1, acl_bytes(&acl))));
        self.ids.insert(acl, id);
        id
    }

    pub(crate) fn release(&mut self, id: AclId) {
        self.entries[id.0].1 -= 1;
        if self.entries[id.0].1 == 0 {
            self.ids.remove(&self.entries.remove(id.0).0);
        }
    }
}
