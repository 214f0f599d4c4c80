//! The syntax of paths.

use crate::TreeError;

/// The node whose data lists the members.
pub const CONFIG_PATH: &str = "/zookeeper/config";

/// The node under which quotas are declared.
pub const QUOTA_PATH: &str = "/zookeeper/quota";

/// The nodes that every tree has, parents first. They cannot be deleted.
pub(crate) const BUILT_IN_PATHS: [&str; 4] = ["/", "/zookeeper", CONFIG_PATH, QUOTA_PATH];

/// Checks a path by ZooKeeper's rules.
///
/// # Errors
///
/// [`TreeError::BadArguments`] unless the path is absolute, has no empty, `.` or `..` component, and has no control character, private-use
/// character or character above U+FFEF.
pub fn validate_path(path: &str) -> Result<(), TreeError> {
    let is_forbidden = |character| matches!(character, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..);
    let is_valid_name = |name: &str| !matches!(name, "" | "." | "..") && !name.contains(is_forbidden);
    let is_valid = path == "/" || path.strip_prefix('/').is_some_and(|names| names.split('/').all(is_valid_name));
    if is_valid { Ok(()) } else { Err(TreeError::BadArguments) }
}

/// The parent's path and the last component. The path need not be valid.
pub(crate) fn split_path(path: &str) -> Option<(&str, &str)> {
    path.rsplit_once('/').map(|(parent, name)| (if parent.is_empty() { "/" } else { parent }, name))
}
