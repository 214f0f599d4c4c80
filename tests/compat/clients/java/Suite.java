// Tests jetcd, etcd's Java client, against the given endpoint. Prints one line per test: "passed NAME", or "failed NAME" followed by the error.

import io.etcd.jetcd.ByteSequence;
import io.etcd.jetcd.Client;
import io.etcd.jetcd.KV;
import io.etcd.jetcd.Watch;
import io.etcd.jetcd.op.Cmp;
import io.etcd.jetcd.op.CmpTarget;
import io.etcd.jetcd.op.Op;
import io.etcd.jetcd.options.DeleteOption;
import io.etcd.jetcd.options.GetOption;
import io.etcd.jetcd.options.LeaseOption;
import io.etcd.jetcd.options.PutOption;
import io.etcd.jetcd.options.WatchOption;
import io.etcd.jetcd.watch.WatchEvent;
import java.io.ByteArrayOutputStream;
import java.nio.charset.StandardCharsets;
import java.util.List;
import java.util.Objects;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.LinkedBlockingQueue;
import java.util.concurrent.TimeUnit;

public class Suite {
  interface Test {
    void run(Client client, String prefix) throws Exception;
  }

  static ByteSequence bytes(String text) {
    return ByteSequence.from(text, StandardCharsets.UTF_8);
  }

  static <T> T wait(CompletableFuture<T> future) throws Exception {
    return future.get(60, TimeUnit.SECONDS);
  }

  static void assertEquals(Object got, Object expected) {
    if (!Objects.equals(got, expected)) throw new AssertionError("expected " + expected + ", got " + got);
  }

  static void test(String endpoint, String name, Test test) {
    try (Client client = Client.builder().endpoints(endpoint).build()) {
      test.run(client, name + "/");
      System.out.println("passed " + name);
    } catch (Throwable error) {
      System.out.println("failed " + name);
      System.out.println("  Error: " + error);
    }
  }

  public static void main(String[] arguments) {
    String endpoint = "http://" + arguments[0];
    test(endpoint, "keys", (client, prefix) -> {
      KV kv = client.getKVClient();
      assertEquals(wait(kv.put(bytes(prefix + "a"), bytes("1"))).hasPrevKv(), false);
      var again = wait(kv.put(bytes(prefix + "a"), bytes("2"), PutOption.builder().withPrevKV().build()));
      assertEquals(again.getPrevKv().getValue().toString(), "1");
      wait(kv.put(bytes(prefix + "b"), bytes("3")));
      var descending = GetOption.builder().isPrefix(true).withSortField(GetOption.SortTarget.KEY).withSortOrder(GetOption.SortOrder.DESCEND).build();
      var all = wait(kv.get(bytes(prefix), descending)).getKvs();
      assertEquals(all.stream().map(one -> one.getValue().toString()).toList(), List.of("3", "2"));
      assertEquals(wait(kv.delete(bytes(prefix), DeleteOption.builder().isPrefix(true).build())).getDeleted(), 2L);
    });
    test(endpoint, "transactions", (client, prefix) -> {
      KV kv = client.getKVClient();
      ByteSequence key = bytes(prefix + "a");
      for (boolean first : new boolean[] {true, false}) {
        var missing = new Cmp(key, Cmp.Op.EQUAL, CmpTarget.version(0));
        var create = Op.put(key, bytes("1"), PutOption.DEFAULT);
        var done = wait(kv.txn().If(missing).Then(create).Else(Op.get(key, GetOption.DEFAULT)).commit());
        assertEquals(done.isSucceeded(), first);
        assertEquals(done.getGetResponses().size(), first ? 0 : 1);
      }
    });
    test(endpoint, "compaction", (client, prefix) -> {
      KV kv = client.getKVClient();
      long old = wait(kv.put(bytes(prefix), bytes("1"))).getHeader().getRevision();
      wait(kv.compact(wait(kv.put(bytes(prefix), bytes("2"))).getHeader().getRevision()));
      try {
        wait(kv.get(bytes(prefix), GetOption.builder().withRevision(old).build()));
        throw new AssertionError("reading a compacted revision succeeded");
      } catch (ExecutionException error) {
        assertEquals(error.getMessage().contains("required revision has been compacted"), true);
      }
    });
    test(endpoint, "leases", (client, prefix) -> {
      var leases = client.getLeaseClient();
      long lease = wait(leases.grant(300)).getID();
      wait(client.getKVClient().put(bytes(prefix), bytes("1"), PutOption.builder().withLeaseId(lease).build()));
      assertEquals(wait(leases.keepAliveOnce(lease)).getTTL(), 300L);
      assertEquals(wait(leases.timeToLive(lease, LeaseOption.builder().withAttachedKeys().build())).getKeys().size(), 1);
      wait(leases.revoke(lease));
      assertEquals(wait(client.getKVClient().get(bytes(prefix))).getCount(), 0L);
    });
    test(endpoint, "watches", (client, prefix) -> {
      KV kv = client.getKVClient();
      long first = wait(kv.put(bytes(prefix + "a"), bytes("1"))).getHeader().getRevision();
      var seen = new LinkedBlockingQueue<String>();
      var from = WatchOption.builder().isPrefix(true).withRevision(first).withPrevKV(true).build();
      Watch.Listener listener = Watch.listener(response -> {
        for (WatchEvent event : response.getEvents()) seen.add(event.getEventType() + " " + event.getKeyValue().getValue() + " " + event.getPrevKV().getValue());
      });
      try (Watch.Watcher watcher = client.getWatchClient().watch(bytes(prefix), from, listener)) {
        wait(kv.put(bytes(prefix + "a"), bytes("2")));
        wait(kv.delete(bytes(prefix + "a")));
        for (String expected : List.of("PUT 1 ", "PUT 2 1", "DELETE  2")) assertEquals(seen.poll(60, TimeUnit.SECONDS), expected);
      }
    });
    test(endpoint, "locks", (client, prefix) -> {
      long lease = wait(client.getLeaseClient().grant(300)).getID();
      long other = wait(client.getLeaseClient().grant(300)).getID();
      ByteSequence held = wait(client.getLockClient().lock(bytes(prefix), lease)).getKey();
      var next = client.getLockClient().lock(bytes(prefix), other);
      assertEquals(next.isDone(), false);
      wait(client.getLockClient().unlock(held));
      wait(next);
    });
    test(endpoint, "elections", (client, prefix) -> {
      var elections = client.getElectionClient();
      long lease = wait(client.getLeaseClient().grant(300)).getID();
      var leader = wait(elections.campaign(bytes(prefix), lease, bytes("me"))).getLeader();
      wait(elections.proclaim(leader, bytes("still me")));
      assertEquals(wait(elections.leader(bytes(prefix))).getKv().getValue().toString(), "still me");
      wait(elections.resign(leader));
    });
    test(endpoint, "maintenance", (client, prefix) -> {
      assertEquals(wait(client.getMaintenanceClient().statusMember(endpoint)).getVersion().startsWith("3."), true);
      assertEquals(wait(client.getClusterClient().listMember()).getMembers().isEmpty(), false);
      assertEquals(wait(client.getMaintenanceClient().listAlarms()).getAlarms().size(), 0);
      var file = new ByteArrayOutputStream();
      assertEquals(wait(client.getMaintenanceClient().snapshot(file)) > 0 && file.size() % 512 == 32, true);
    });
    System.exit(0);
  }
}
