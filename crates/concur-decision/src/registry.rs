//! The protocol registry: a macro that generates enums, constants and registry entries from the list of protocols.

use concur_core::Strategy;
use std::fmt;

/// A protocol: one of the constants, one found by name ([`find`](crate::find)), or one from another crate.
#[derive(Clone, Copy)]
pub struct DecisionMaking(pub Strategy);

impl fmt::Debug for DecisionMaking {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.0.traits.name)
    }
}

impl PartialEq for DecisionMaking {
    fn eq(&self, other: &Self) -> bool {
        self.0.traits.name == other.0.traits.name
    }
}

impl From<Strategy> for DecisionMaking {
    fn from(strategy: Strategy) -> Self {
        Self(strategy)
    }
}

macro_rules! registry {
    ($($(#[$family_doc:meta])* $family:ident { $($(#[$doc:meta])* $variant:ident $constant:ident => $folder:ident::$protocol:ident),+ $(,)? })+) => {
        $(
            $(#[$family_doc])*
            #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
            pub enum $family {
                $($(#[$doc])* $variant),+
            }

            impl $family {
                /// The protocol's registry entry.
                pub const fn strategy(self) -> concur_core::Strategy {
                    match self {
                        $(Self::$variant => concur_core::Strategy::of::<$folder::$protocol>()),+
                    }
                }
            }

            impl From<$family> for $crate::DecisionMaking {
                fn from(family: $family) -> Self {
                    $crate::DecisionMaking(family.strategy())
                }
            }
        )+

        impl DecisionMaking {
            $($(
                $(#[$doc])*
                pub const $constant: Self = Self($family::$variant.strategy());
            )+)+
        }

        /// Every protocol, in registry order.
        pub fn registry() -> &'static [concur_core::Strategy] {
            const ALL: &[concur_core::Strategy] = &[$($(concur_core::Strategy::of::<$folder::$protocol>()),+),+];
            ALL
        }

        /// The protocol called `name`.
        pub fn find(name: &str) -> Option<concur_core::Strategy> {
            registry().iter().copied().find(|strategy| strategy.traits.name == name)
        }

        /// Passes the types of all protocols to a macro that needs types instead of registry entries: `each_protocol!(check)` expands to
        /// `check! { raft::Raft, … }`, with paths relative to this crate.
        #[macro_export]
        macro_rules! each_protocol {
            ($to:ident) => {
                $to! { $($($folder::$protocol),+),+ }
            };
        }
    };
}
pub(crate) use registry;
