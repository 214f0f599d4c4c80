//! Derives the lab's [`Workload`] from a state machine's own commands.

use crate::Workload;
use bytes::Bytes;
use concur_base::{Footprint, Rng, StateMachine};
use concur_typed::{Machine, Typed, encode_command};

/// The number of sampled commands. All pairs are compared, which resolves a conflict rate of about 0.2%.
const SAMPLE_SIZE: usize = 1000;

impl Workload {
    /// Measures the mean size and the conflict rate of a typed machine's commands. The other fields have their defaults.
    ///
    /// `generate` is a generator as for `concur_sim::check_state_machine`. It should draw keys as the real clients do.
    pub fn sample<M: Machine>(generate: impl FnMut(&mut Rng) -> M::Command) -> Self {
        Self::sample_with(&Typed::<M>::default(), generate, encode_command::<M>)
    }

    /// Like [`sample`](Self::sample), for a byte-level machine.
    pub fn sample_with<C>(machine: &impl StateMachine, mut generate: impl FnMut(&mut Rng) -> C, encode: impl Fn(&C) -> Bytes) -> Self {
        let mut rng = Rng::new(0);
        let mut footprints: Vec<Footprint> = Vec::new();
        let (mut total_bytes, mut conflicting_pairs) = (0, 0);
        for _ in 0..SAMPLE_SIZE {
            let command = encode(&generate(&mut rng));
            let mut footprint = machine.footprint(&command);
            footprint.normalise();

            total_bytes += command.len();
            conflicting_pairs += footprints.iter().filter(|earlier| earlier.interferes(&footprint)).count();
            footprints.push(footprint);
        }

        // The lab sends a share of the operations to one hot key, so a pair conflicts with the square of that share.
        let pairs = SAMPLE_SIZE * (SAMPLE_SIZE - 1) / 2;
        let conflicts = (conflicting_pairs as f64 / pairs as f64).sqrt();
        Self { conflicts, value_bytes: total_bytes.div_ceil(SAMPLE_SIZE), ..Self::default() }
    }
}
