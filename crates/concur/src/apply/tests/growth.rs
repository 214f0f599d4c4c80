//! The text and the JSON of a plan that grows a route.

use super::{SHOP, cluster, consents, plan, system};
use serde_json::json;

fn shop_with_shards(count: u32) -> String {
    format!("{SHOP}[[keyspace]]\nname = \"carts\"\n[[keyspace.route]]\nprefix = \"eu/\"\nshards = {count}\n")
}

#[test]
fn plan_shows_the_price_of_a_growth() {
    let mut observed = cluster(&shop_with_shards(2));
    for shard in observed.view.keyspaces[0].routes[0].shards.clone() {
        observed.used_bytes.insert(shard.clone(), 400 << 20);
        observed.key_counts.insert(shard, 4 << 20);
    }
    let plan = plan(&system(&shop_with_shards(8)), &observed).unwrap();
    assert_eq!(consents(&plan), ["clients:carts"]);

    // Each new shard has 100 MiB, in about a million keys.
    let cost = &plan.growth_costs[0];
    let mebibytes = 100 * u64::from(cost.shards_per_node);
    assert_eq!(cost.disk_bytes_per_node, Some(mebibytes << 20));
    assert_eq!(json!(plan)["changes"][0]["growth_cost"]["memory_bytes_per_node"], mebibytes << 20);

    let text = Vec::from_iter(plan.to_string().split_whitespace()).join(" ");
    let needs = format!("{mebibytes} MiB of disk and {mebibytes} MiB of memory");
    for fragment in ["shards: 2 -> 8", &needs, "`concur backup save` first", "--allow clients:carts", "revision history ends"] {
        assert!(text.contains(fragment), "{fragment:?} is not in {text}");
    }
}

#[test]
fn unknown_sizes_are_not_shown_as_zero() {
    let plan = plan(&system(&shop_with_shards(4)), &cluster(&shop_with_shards(2))).unwrap();
    assert_eq!(plan.growth_costs[0].disk_bytes_per_node, None);
    assert!(!plan.to_string().contains("MiB"), "{plan}");
}
