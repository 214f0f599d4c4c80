//! Parses the table in `docs/reference/permissions.md`.

use crate::repository_path;
use std::collections::BTreeMap;

const HEADER: &str = "| purpose | calls | nobody | other tenant | user | `root` | `viewer` | `backup` | `admin` | needs the directory |";

/// The columns, in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    Nobody,
    OtherTenant,
    User,
    Root,
    Viewer,
    Backup,
    Admin,
}

impl Caller {
    pub(super) const ALL: [Self; 7] = [Self::Nobody, Self::OtherTenant, Self::User, Self::Root, Self::Viewer, Self::Backup, Self::Admin];
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Right {
    None,
    Own,
    Full,
}

#[derive(Clone, Copy)]
pub(super) struct Row {
    rights: [Right; 7],
    pub(super) needs_directory: bool,
}

impl Row {
    pub(super) fn right_of(&self, caller: Caller) -> Right {
        self.rights[caller as usize]
    }
}

/// The row of each call.
pub(super) fn read_rows() -> BTreeMap<String, Row> {
    let (page, mut rows) = (std::fs::read_to_string(repository_path("docs/reference/permissions.md")).unwrap(), BTreeMap::new());
    for line in page.lines().skip_while(|line| *line != HEADER).skip(2).take_while(|line| line.starts_with('|')) {
        let cells: Vec<_> = line.trim_matches('|').split('|').map(str::trim).collect();
        let right_at = |i: usize| match cells[i] {
            "–" => Right::None,
            "own" => Right::Own,
            "yes" => Right::Full,
            cell => panic!("unknown cell `{cell}` in {line}"),
        };
        let row = Row { rights: std::array::from_fn(|i| right_at(i + 2)), needs_directory: right_at(9) == Right::Full };
        for call in parse_calls(cells[1]) {
            assert!(rows.insert(call.clone(), row).is_none(), "{call} has two rows");
        }
    }
    rows
}

/// Expands `KV: Put Txn; Concur.Read: Range` to `KV.Put`, `KV.Txn` and `Concur.Read.Range`.
pub(super) fn parse_calls(cell: &str) -> impl Iterator<Item = String> {
    let groups = cell.split("; ").map(|group| group.split_once(": ").unwrap());
    groups.flat_map(|(prefix, names)| names.split(' ').map(move |name| format!("{prefix}.{}", name.trim_matches('`'))))
}
