import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Collections;
import java.util.HexFormat;
import java.util.List;
import java.util.Random;
import java.util.concurrent.Semaphore;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.Op;
import org.apache.zookeeper.ZooDefs.Ids;
import org.apache.zookeeper.ZooKeeper;
import org.apache.zookeeper.data.ACL;
import org.apache.zookeeper.data.Id;
import org.apache.zookeeper.data.Stat;

/**
 * Writes to a server and prints its nodes, one per line.
 *
 * <p>Usage: ImportWorkload ADDRESS WRITES [basic]. With 0 writes it only prints. "basic" omits what ZooKeeper 3.4 lacks.
 */
public class ImportWorkload {
    static final int PIPELINE_DEPTH = 32;

    public static void main(String[] args) throws Exception {
        ZooKeeper client = connect(args[0]);
        int writes = Integer.parseInt(args[1]);
        if (writes > 0) {
            createFixedNodes(client);
            if (args.length == 2) {
                createExpiringNodes(client);
            }
            // Release 3.4 rejects an address with a mask.
            writeRandomly(client, writes, args.length == 2 ? "/24" : "");
            ZooKeeper brief = connect(args[0]);
            brief.create("/app/gone", null, Ids.OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL);
            brief.close();
        }
        print(client, "/");
        System.out.flush();
        // The session stays open, so that its ephemeral nodes are imported.
        Runtime.getRuntime().halt(0);
    }

    static ZooKeeper connect(String address) throws Exception {
        ZooKeeper client = new ZooKeeper(address, 600_000, event -> { });
        client.addAuthInfo("digest", bytes("alice:secret"));
        return client;
    }

    static void createFixedNodes(ZooKeeper client) throws Exception {
        for (String path : List.of("/app", "/app/caf\u00e9", "/w", "/zookeeper/quota/w")) {
            client.create(path, new byte[0], Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        }
        client.create("/zookeeper/quota/w/zookeeper_limits", bytes("count=5,bytes=-1"), Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        client.create("/zookeeper/quota/w/zookeeper_stats", bytes("count=0,bytes=0"), Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT);
        client.create("/app/private", bytes("x"), Ids.CREATOR_ALL_ACL, CreateMode.PERSISTENT);
        client.create("/app/owner", null, Ids.OPEN_ACL_UNSAFE, CreateMode.EPHEMERAL);
    }

    static void createExpiringNodes(ZooKeeper client) throws Exception {
        client.create("/app/ttl", null, Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT_WITH_TTL, new Stat(), 3_600_000);
        client.create("/app/container", null, Ids.OPEN_ACL_UNSAFE, CreateMode.CONTAINER);
        client.create("/app/emptied", null, Ids.OPEN_ACL_UNSAFE, CreateMode.CONTAINER);
        client.delete(client.create("/app/emptied/a", null, Ids.OPEN_ACL_UNSAFE, CreateMode.PERSISTENT), -1);
        while (client.exists("/app/emptied", false) != null) {
            Thread.sleep(20);
        }
    }

    /** Pipelined writes on few paths, so that nodes are deleted and created again while a snapshot is written. Many of them fail. */
    static void writeRandomly(ZooKeeper client, int writes, String mask) throws Exception {
        Random random = new Random(1);
        Semaphore window = new Semaphore(PIPELINE_DEPTH);
        int names = 3 + writes / 1000;
        for (int i = 0; i < writes; i++) {
            String parent = "/w/" + random.nextInt(names);
            String path = random.nextBoolean() ? parent : parent + "/" + random.nextInt(2);
            byte[] data = random.nextInt(4) == 0 ? null : bytes(Integer.toString(i));
            List<ACL> acl = new ArrayList<>(Ids.OPEN_ACL_UNSAFE);
            acl.add(new ACL(1, new Id("ip", "10.0." + i % 256 + ".0" + mask)));
            window.acquire();
            switch (random.nextInt(9)) {
                case 0, 1 -> client.create(path, data, acl, CreateMode.PERSISTENT, (code, p, c, name) -> window.release(), null);
                case 2, 3, 4 -> client.delete(path, -1, (code, p, c) -> window.release(), null);
                case 5 -> client.setData(path, data, -1, (code, p, c, stat) -> window.release(), null);
                case 6 -> client.setACL(path, acl, -1, (code, p, c, stat) -> window.release(), null);
                case 7 -> client.create("/w/job-", data, acl, CreateMode.PERSISTENT_SEQUENTIAL, (code, p, c, name) -> window.release(), null);
                default -> client.multi(
                    List.of(Op.create(path, data, acl, CreateMode.PERSISTENT), Op.setData("/w", data, -1), Op.check(parent, 0)),
                    (code, p, c, results) -> window.release(), null);
            }
        }
        window.acquire(PIPELINE_DEPTH);
    }

    static void print(ZooKeeper client, String path) throws Exception {
        // It lists the servers, which the import replaces.
        if (path.equals("/zookeeper/config")) {
            return;
        }
        Stat stat = new Stat();
        byte[] data = client.getData(path, false, stat);
        List<String> acl = new ArrayList<>();
        for (ACL entry : client.getACL(path, new Stat())) {
            acl.add(entry.getId().getScheme() + ":" + entry.getId().getId() + ":" + entry.getPerms());
        }
        String text = data == null ? "null" : "x" + HexFormat.of().formatHex(data);
        System.out.write(bytes(path + " " + text + " " + String.join(",", acl) + " " + stat.toString().trim() + "\n"));
        List<String> names = client.getChildren(path, false);
        Collections.sort(names);
        for (String name : names) {
            print(client, (path.equals("/") ? "" : path) + "/" + name);
        }
    }

    static byte[] bytes(String text) {
        return text.getBytes(StandardCharsets.UTF_8);
    }
}
