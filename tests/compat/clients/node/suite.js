// Tests the npm package etcd3 against the given endpoint. Prints one line per test: "passed NAME", or "failed NAME" followed by the error.
"use strict";
const assert = require("assert");
const { Etcd3 } = require("etcd3");

const tests = {
  async keys(client) {
    await client.put("a").value("1");
    await client.put("b").value("2");
    assert.strictEqual(await client.get("a").string(), "1");
    assert.strictEqual(await client.get("none"), null);
    assert.deepStrictEqual(await client.getAll().sort("Key", "Descend").keys(), ["b", "a"]);
    assert.strictEqual((await client.delete().all()).deleted, "2");
  },
  async transactions(client) {
    for (const first of [true, false]) {
      const done = await client.if("a", "Version", "==", 0).then(client.put("a").value("1")).else(client.get("a")).commit();
      assert.strictEqual(done.succeeded, first);
    }
  },
  async leases(client) {
    const lease = client.lease(300);
    await lease.put("a").value("1");
    await lease.keepaliveOnce();
    await lease.revoke();
    assert.strictEqual(await client.get("a"), null);
  },
  async watches(client) {
    const watcher = await client.watch().prefix("").create();
    const seen = [];
    const done = new Promise((resolve) => {
      watcher.on("put", (kv) => seen.push(`put ${kv.value}`));
      watcher.on("delete", () => resolve());
    });
    await client.put("a").value("1");
    await client.put("a").value("2");
    await client.delete().key("a");
    await done;
    assert.deepStrictEqual(seen, ["put 1", "put 2"]);
    await watcher.cancel();
  },
  async locks(client) {
    const order = [];
    await client.lock("l").do(async () => {
      await assert.rejects(client.lock("l").acquire());
      order.push("held");
    });
    await client.lock("l").do(() => order.push("again"));
    assert.deepStrictEqual(order, ["held", "again"]);
  },
  async elections(client) {
    const election = client.election("e", 60);
    const campaign = election.campaign("me");
    await new Promise((resolve, reject) => campaign.on("elected", resolve).on("error", reject));
    assert.strictEqual(await election.leader(), "me");
    await campaign.resign();
  },
  async maintenance(_, rootClient) {
    assert.match((await rootClient.maintenance.status()).version, /^3\./);
    assert.ok((await rootClient.cluster.memberList({})).members.length > 0);
  },
};

async function run(name) {
  const client = new Etcd3({ hosts: `http://${process.argv[2]}` });
  const timeout = new Promise((_, reject) => setTimeout(reject, 60000, new Error("timed out")).unref());
  try {
    await Promise.race([tests[name](client.namespace(`node-${name}/`), client), timeout]);
    console.log(`passed ${name}`);
  } catch (error) {
    console.log(`failed ${name}\n  Error: ${error.stack}`);
  }
  client.close();
}

(async () => {
  for (const name of Object.keys(tests)) await run(name);
  process.exit(0);
})();
