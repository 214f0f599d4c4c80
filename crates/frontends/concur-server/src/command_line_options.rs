//! [`CommandLineOptions`] has the options of a node that the `concur` program sets, and an embedding program does not.

/// The options that follow from the program's flags and environment, or that make it start as etcd or ZooKeeper does.
#[derive(Debug, Clone, Default)]
pub struct CommandLineOptions {
    /// The name to show in member lists, if the system names the member by its address.
    pub display_name: Option<String>,
    /// Whether this node adds or rebuilds the system's members when they start without data, as ZooKeeper does. Removed members stay removed.
    pub admits_listed_members: bool,
    /// Whether the system's members and token apply only to the first start, like etcd's `--initial-cluster`. If the data directory
    /// disagrees, it takes precedence and the mismatch is logged.
    pub described_once: bool,
    /// Whether a listener that is more open than its security settings causes only a warning in the log, as in etcd and ZooKeeper.
    pub accepts_ineffective_settings: bool,
    /// The environment variables that have a password for `root`, and that the program does not read.
    pub unused_password_variables: Vec<String>,
    /// The node settings that the program has set itself, such as from flags. A plan asks for no restart
    /// because a file omits one of them.
    pub overridden_settings: Vec<String>,
}
