//! The wire codec. The first byte selects a type, and the rest is its encoding.

#![no_main]

use bytes::Bytes;
use concur_base::{EncodedEntries, Footprint, Mark, Protocol, RangeSet, ReadToken, Value, Wire};
use concur_kv::{Account, Command, Ordering, Query, Reply};
use concur_parser_fuzz::round_trip::{check, check_envelope, check_normalized, find_variants};
use concur_parser_fuzz::store;
use concur_peers::{Change, Configuration, Member, Outcome};
use concur_replica::fuzzing::BatchItem;
use std::sync::LazyLock;

concur_parser_fuzz::target!(run, seeds);

type Decoder = fn(&Bytes) -> bool;

static DECODERS: LazyLock<Vec<Decoder>> = LazyLock::new(|| {
    let mut decoders: Vec<Decoder> = vec![
        // An anonymous request is encoded without a user.
        |bytes| check_normalized(bytes, |value| if let Command::As { asker: Account::Nobody, command } = value { *command } else { value }),
        |bytes| check_normalized(bytes, |value| if let Query::As { asker: Account::Nobody, query } = value { *query } else { value }),
        check::<Reply>,
        check::<Configuration>,
        check::<Change>,
        check::<Outcome>,
        check::<BatchItem>,
        check::<Value>,
        check::<Footprint>,
        check::<RangeSet>,
        check::<ReadToken>,
        check::<EncodedEntries>,
        check_envelope,
    ];
    macro_rules! add_protocols {
        ($($folder:ident::$protocol:ident),+) => {
            $(decoders.extend(decoders_of::<concur_decision::$folder::$protocol>());)+
        };
    }
    concur_decision::each_protocol!(add_protocols);
    decoders
});

fn decoders_of<P: Protocol>() -> [Decoder; 3] {
    [check::<P::Message>, check::<P::Record>, check::<Mark<P::Order>>]
}

fn run(input: &[u8]) -> bool {
    let Some((&selector, encoding)) = input.split_first() else { return false };
    DECODERS.get(usize::from(selector)).is_some_and(|decoder| decoder(&Bytes::copy_from_slice(encoding)))
}

fn seeds() -> Vec<Vec<u8>> {
    let mut kv = store::empty(Ordering::Total);
    let mut samples = vec![Configuration::initial("raft", vec![Member::default()]).to_bytes()];
    samples.extend(store::commands().iter().flat_map(|command| [command.to_bytes(), kv.execute(command, 0).to_bytes()]));
    let mut seeds = Vec::new();
    for (selector, decoder) in (0..).zip(DECODERS.iter()) {
        // No prefix, a format version, or the version, group and epoch of an envelope.
        let variants = [&[][..], &[1], &[2], &[1, 0, 0]].into_iter().flat_map(|prefix| find_variants(prefix, decoder));
        let samples = samples.iter().filter(|sample| decoder(sample)).map(|sample| sample.to_vec());
        seeds.extend(variants.chain(samples).map(|encoding| [vec![selector], encoding].concat()));
    }
    seeds
}
