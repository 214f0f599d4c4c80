//! The value of `--peer-transport`, which overrides `network.protocol`.

use clap::ValueEnum;
use concur::{Fanout, Network, System, Transport};

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum TransportArg {
    Tcp,
    Grpc,
}

impl TransportArg {
    /// The flag's value.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Grpc => "grpc",
        }
    }

    /// Sets the system's transport, and keeps its volume.
    pub(crate) fn apply(self, system: &mut System) {
        let protocol = match self {
            Self::Tcp => Transport::Tcp,
            Self::Grpc => Transport::Grpc,
        };
        let volume = match system.network {
            Network::Stream { volume, .. } => volume,
            Network::InProcess => Fanout::default(),
        };
        system.network = Network::Stream { protocol, volume };
    }
}
