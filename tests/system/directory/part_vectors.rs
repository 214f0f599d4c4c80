//! The vectors for a function's part, which the clients for Python and Go replay too.

use bytes::Bytes;
use concur_base::{Epoch, Footprint, GroupId};
use concur_kv::cross_txn::{StoreId, TrackedPart};
use concur_kv::{Command, Config, DeleteRange, Kv, LeaseId, Op, Ordering, Put, footprint};
use serde_json::{Map, Value};

fn vectors(name: &str) -> Vec<Value> {
    let vectors: Value = serde_json::from_str(include_str!("../../sdk/parts.json")).unwrap();
    vectors[name].as_array().unwrap().clone()
}

fn bytes(text: &Value) -> Bytes {
    text.as_str().unwrap().to_owned().into()
}

/// Returns the part and the keys that it has read.
fn replay(steps: &[Value]) -> (TrackedPart, Footprint) {
    let mut kv = Kv::new(Config::default());
    for key in ["a", "b", "c", "d"] {
        kv.execute(&Command::Put(Put { key: key.into(), ..Put::default() }), 0);
    }

    let mut part = TrackedPart::new(StoreId { group: GroupId(1), history: Epoch(0) }, Ordering::Total);
    let mut reads = Footprint::NOTHING;
    for step in steps {
        let key = bytes(&step[1]);
        match (step[0].as_str().unwrap(), step[2].as_i64()) {
            ("put", Some(0)) => part.put(Put { key, ..Put::default() }),
            ("put", Some(ttl_s)) => part.put_with_ttl(Put { key, ..Put::default() }, ttl_s),
            ("delete", _) => part.delete(key),
            _ if step[2] == "" && part.get(&key).is_some() => {}
            _ => {
                let query = part.query(key, bytes(&step[2]), step[3].as_u64().unwrap() as u32);
                part.record(&query, kv.range(&query).unwrap());
                reads.join(part.latest_read());
            }
        }
    }
    (part, reads)
}

#[test]
fn shared_functions_have_their_writes_and_reads() {
    for function in vectors("functions") {
        let (part, reads) = replay(function["steps"].as_array().unwrap());
        let (txn, guard) = part.finish();
        let mut writes = Map::new();
        for (index, op) in (0..).zip(txn.success) {
            let (key, ttl_s) = match op {
                Op::Put(put) => (put.key, Some(guard.ttls.get(&index).copied().unwrap_or(0))),
                Op::DeleteRange(delete) if !guard.ttls.contains_key(&index) => (delete.key, None),
                op => panic!("unexpected {op:?}"),
            };
            writes.insert(String::from_utf8(key.to_vec()).unwrap(), ttl_s.into());
        }
        assert_eq!(Value::Object(writes), function["writes"], "{}", function["name"]);

        for (list, expected) in [("invalidated_by", true), ("unaffected_by", false)] {
            for span in function[list].as_array().unwrap() {
                let delete = Command::DeleteRange(DeleteRange { key: bytes(&span[0]), range_end: bytes(&span[1]), prev_kv: false });
                assert_eq!(reads.interferes(&footprint(&delete, Ordering::PerKey)), expected, "{}: {span}", function["name"]);
            }
        }
    }
}

#[test]
fn shared_lease_ids_are_private_or_ordinary() {
    for (list, expected) in [("private_leases", true), ("ordinary_leases", false)] {
        for id in vectors(list) {
            assert_eq!(LeaseId(id.as_str().unwrap().parse().unwrap()).is_private(), expected, "{id}");
        }
    }
}
