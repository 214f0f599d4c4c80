//! The protocol registry: a macro that generates enums, constants and registry entries from the list of protocols.

use concur_base::Strategy;
use std::fmt;

/// A protocol: one of the constants, one found by name ([`find`](crate::find)), or one from another crate.
#[derive(Clone, Copy)]
pub struct DecisionMaking(pub Strategy);

impl DecisionMaking {
    /// The variant of this protocol in which a follower counts the votes for its own writes, if there is one. Without a leader, every
    /// member does so already.
    pub fn with_direct_votes(self) -> Option<Self> {
        crate::find(&format!("{}-direct", self.0.protocol_name())).map(Self)
    }
}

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
    ($($(#[$family_doc:meta])* $family:ident { $($(#[$doc:meta])* $variant:ident $constant:ident => $folder:ident::$protocol:ident $([$direct:ident $title:literal])?),+ $(,)? })+) => {
        $(
            $(#[$family_doc])*
            #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
            pub enum $family {
                $($(#[$doc])* $variant),+
            }

            impl $family {
                /// The protocol's registry entry.
                pub const fn strategy(self) -> concur_base::Strategy {
                    match self {
                        $(Self::$variant => concur_base::Strategy::of::<$folder::$protocol>()),+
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
                $(
                    #[doc = concat!($title, ": a follower counts the votes for its own writes.")]
                    pub const $direct: Self = Self(concur_base::Strategy {
                        traits: &concur_base::Traits {
                            name: concat!(stringify!($folder), "-direct"),
                            title: $title,
                            delays: "2 at the leader, 2 or 3 elsewhere",
                            choose: "voters in distant regions write, and need a total order",
                            avoid: "the members are near each other; a forwarded write costs more messages, and strong reads wait for writes in flight",
                            ..*Self::$constant.0.traits
                        },
                        ..Self::$constant.0
                    });
                )?
            )+)+
        }

        /// Every protocol, in registry order.
        pub fn registry() -> &'static [concur_base::Strategy] {
            const ALL: &[concur_base::Strategy] = &[$($(concur_base::Strategy::of::<$folder::$protocol>()),+),+];
            ALL
        }

        /// Every strategy that has a name: the protocols, each followed by its variant with direct votes if it has one.
        pub fn all_strategies() -> &'static [concur_base::Strategy] {
            const ALL: &[concur_base::Strategy] = &[$($(DecisionMaking::$constant.0 $(, DecisionMaking::$direct.0)?),+),+];
            ALL
        }

        /// The strategy called `name`.
        pub fn find(name: &str) -> Option<concur_base::Strategy> {
            all_strategies().iter().copied().find(|strategy| strategy.traits.name == name)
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
