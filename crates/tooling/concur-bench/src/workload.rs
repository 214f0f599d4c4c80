//! Workload generation: the operation, key and value of each request.
//!
//! Every client has its own random stream, seeded from the run's seed and the client's number, so a run issues the same requests regardless
//! of timing. Values are slices of one block of random bytes: nothing is copied before encoding, and no server gains from compression.
//!
//! Skewed key distributions, scans and transactions are not supported.

use bytes::Bytes;
use clap::ValueEnum;
use serde::Serialize;

/// How much larger the random block is than one value, so that values differ.
const BLOCK_EXTRA_BYTES: usize = 64 << 10;

/// The kind of load that a run generates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Workload {
    /// Puts to random keys; `setData` with `--zookeeper`.
    #[value(alias = "set")]
    Put,
    /// Linearizable gets of random keys; with `--zookeeper`, `getData`, which a server answers from its local state.
    Get,
    /// Serializable gets, which a node serves from its local state.
    GetSerializable,
    /// Puts and linearizable gets, in the configured ratio.
    Mixed,
    /// Creates of sequential nodes; only with `--zookeeper`.
    Create,
}

impl Workload {
    /// The name on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::Get => "get",
            Workload::GetSerializable => "get-serializable",
            Workload::Mixed => "mixed",
            Workload::Create => "create",
        }
    }

    /// Returns whether the workload reads, and therefore needs a populated key space.
    pub fn has_reads(self) -> bool {
        !matches!(self, Workload::Put | Workload::Create)
    }
}

/// The kind of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum OperationKind {
    /// A write of one key.
    Put,
    /// A linearizable read.
    Get,
    /// A read of the server's local state.
    GetSerializable,
    /// The creation of a sequential node.
    Create,
}

impl OperationKind {
    pub(crate) fn is_write(self) -> bool {
        matches!(self, OperationKind::Put | OperationKind::Create)
    }

    /// The name in reports.
    pub fn name(self) -> &'static str {
        match self {
            OperationKind::Put => "put",
            OperationKind::Get => "get",
            OperationKind::GetSerializable => "get-serializable",
            OperationKind::Create => "create",
        }
    }
}

/// The workload parameters shared by all clients of a run.
#[derive(Debug, Clone)]
pub struct WorkloadSpec {
    pub(crate) workload: Workload,
    /// The fraction of reads in a mixed workload, from 0 to 1.
    pub(crate) read_ratio: f64,
    pub(crate) key_prefix: String,
    /// The size of the key space.
    pub key_count: u64,
    /// The size of each value.
    pub value_bytes: usize,
    /// Random bytes, of which each value is a slice.
    pub(crate) random_block: Bytes,
}

impl WorkloadSpec {
    /// Describes a run's operations, and generates the bytes of its values.
    pub fn new(workload: Workload, read_ratio: f64, key_prefix: &str, key_count: u64, value_bytes: usize, seed: u64) -> WorkloadSpec {
        assert!(key_count > 0, "the key space must not be empty");
        let mut random = SplitMix64::new(seed, u64::MAX);
        let mut block = vec![0; value_bytes + BLOCK_EXTRA_BYTES];
        for chunk in block.chunks_mut(8) {
            chunk.copy_from_slice(&random.next().to_le_bytes()[..chunk.len()]);
        }
        WorkloadSpec { workload, read_ratio, key_prefix: key_prefix.to_owned(), key_count, value_bytes, random_block: block.into() }
    }

    /// Returns the key with the given index.
    pub fn key(&self, key_index: u64) -> Bytes {
        format!("{}{key_index:08}", self.key_prefix).into()
    }

    fn value(&self, random: &mut SplitMix64) -> Bytes {
        let offset = random.next_below(BLOCK_EXTRA_BYTES as u64) as usize;
        self.random_block.slice(offset..offset + self.value_bytes)
    }
}

/// An operation that is ready to send.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Operation {
    /// The kind of request.
    pub kind: OperationKind,
    /// The key that it addresses.
    pub key: Bytes,
    /// Empty unless it is a write.
    pub value: Bytes,
}

/// One client's stream of operations.
#[derive(Debug, Clone)]
pub struct OperationGenerator {
    spec: WorkloadSpec,
    rng: SplitMix64,
}

impl OperationGenerator {
    /// The generator of one client. The seed and the client determine its operations.
    pub fn new(spec: &WorkloadSpec, seed: u64, client: u64) -> OperationGenerator {
        OperationGenerator { spec: spec.clone(), rng: SplitMix64::new(seed, client) }
    }

    /// Generates the client's next operation.
    pub fn next_operation(&mut self) -> Operation {
        let operation_kind = match self.spec.workload {
            Workload::Put => OperationKind::Put,
            Workload::Get => OperationKind::Get,
            Workload::GetSerializable => OperationKind::GetSerializable,
            Workload::Mixed if self.rng.next_fraction() < self.spec.read_ratio => OperationKind::Get,
            Workload::Mixed => OperationKind::Put,
            Workload::Create => OperationKind::Create,
        };
        let key = self.spec.key(self.rng.next_below(self.spec.key_count));
        let value = if operation_kind.is_write() { self.spec.value(&mut self.rng) } else { Bytes::new() };
        Operation { kind: operation_kind, key, value }
    }

    /// Returns the put that populates the key with the given index.
    pub fn populate_operation(&mut self, key_index: u64) -> Operation {
        Operation { kind: OperationKind::Put, key: self.spec.key(key_index), value: self.spec.value(&mut self.rng) }
    }
}

/// A pseudorandom number generator (SplitMix64: Steele, Lea and Flood, OOPSLA 2014).
#[derive(Debug, Clone)]
pub(crate) struct SplitMix64 {
    state: u64,
}

impl SplitMix64 {
    pub(crate) fn new(seed: u64, stream: u64) -> SplitMix64 {
        let mut seed_rng = SplitMix64 { state: seed };
        let state = seed_rng.next() ^ stream.wrapping_mul(0xd134_2543_de82_ef95);
        SplitMix64 { state }
    }

    pub(crate) fn next(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.state;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// Returns a number in `0..bound`.
    pub(crate) fn next_below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a number in `0.0..1.0`.
    fn next_fraction(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn generate(workload: Workload, read_ratio: f64, seed: u64, client: u64, count: usize) -> Vec<Operation> {
        let spec = WorkloadSpec::new(workload, read_ratio, "bench/", 100, 256, seed);
        let mut operations = OperationGenerator::new(&spec, seed, client);
        (0..count).map(|_| operations.next_operation()).collect()
    }

    #[test]
    fn operations_are_determined_by_seed_and_client() {
        assert_eq!(generate(Workload::Put, 0.0, 7, 1, 50), generate(Workload::Put, 0.0, 7, 1, 50));
        assert_ne!(generate(Workload::Put, 0.0, 7, 1, 50), generate(Workload::Put, 0.0, 7, 2, 50));
        assert_ne!(generate(Workload::Put, 0.0, 7, 1, 50), generate(Workload::Put, 0.0, 8, 1, 50));
    }

    #[test]
    fn random_keys_cover_the_whole_key_space_evenly() {
        let mut counts_by_key = std::collections::BTreeMap::<Bytes, u32>::new();
        for operation in generate(Workload::Get, 0.0, 1, 0, 20_000) {
            *counts_by_key.entry(operation.key).or_default() += 1;
        }
        assert_eq!(counts_by_key.len(), 100);
        assert_eq!(counts_by_key.first_key_value().unwrap().0, "bench/00000000");
        assert!(counts_by_key.values().all(|count| (120..280).contains(count)), "{counts_by_key:?}");
    }

    #[test]
    fn mixed_workload_follows_read_ratio_and_only_puts_have_values() {
        let operations = generate(Workload::Mixed, 0.75, 3, 0, 20_000);
        let read_count = operations.iter().filter(|operation| operation.kind == OperationKind::Get).count();
        assert!((14_600..15_400).contains(&read_count), "{read_count}");
        assert!(operations.iter().all(|operation| operation.value.len() == if operation.kind == OperationKind::Put { 256 } else { 0 }));
    }
}
