package org.apache.curator.test;

import java.io.IOException;
import java.io.Writer;
import java.net.InetAddress;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.List;
import java.util.Properties;
import java.util.concurrent.TimeUnit;

/**
 * Takes the place of Curator's class of this name, so that each test server is a process that server.sh starts on loopback. It gets the
 * configuration and the system properties that Curator's tests chose.
 */
public class ZooKeeperServerEmbeddedAdapter implements ZooKeeperMainFace {
    private static final List<String> SERVER_PROPERTIES = List.of("zookeeper.extendedTypesEnabled", "znode.container.checkIntervalMs");

    private Process process;
    private int port;

    @Override
    public void start(QuorumPeerConfigBuilder builder) {
        try {
            Properties config = builder.buildProperties();
            port = Integer.parseInt(config.getProperty("clientPort"));
            port = port == 0 ? InstanceSpec.getRandomPort() : port;
            config.setProperty("clientPort", Integer.toString(port));
            config.setProperty("clientPortAddress", "127.0.0.1");
            config.setProperty("4lw.commands.whitelist", "*");
            Path directory = Files.createDirectories(Path.of(config.getProperty("dataDir")));
            try (Writer writer = Files.newBufferedWriter(directory.resolve("zoo.cfg"))) {
                config.store(writer, null);
            }
            List<String> command = new ArrayList<>(List.of(System.getenv("SERVER_SCRIPT"), directory.resolve("zoo.cfg").toString()));
            for (String name : SERVER_PROPERTIES) {
                if (System.getProperty(name) != null) {
                    command.add("-D" + name + "=" + System.getProperty(name));
                }
            }
            Path log = directory.resolve("server.log");
            process = new ProcessBuilder(command).redirectErrorStream(true).redirectOutput(log.toFile()).start();
            Runtime.getRuntime().addShutdownHook(new Thread(process::destroyForcibly));
            // A member of an ensemble serves only once the others have started.
            boolean isStandalone = config.stringPropertyNames().stream().noneMatch(name -> name.startsWith("server."));
            long deadline = System.nanoTime() + TimeUnit.MINUTES.toNanos(1);
            while (isStandalone && !isServing()) {
                if (!process.isAlive() || System.nanoTime() > deadline) {
                    throw new IOException("the server did not start:\n" + Files.readString(log));
                }
                Thread.sleep(10);
            }
        } catch (Exception error) {
            close();
            throw new FailedServerStartException(error);
        }
    }

    private boolean isServing() {
        try (Socket socket = new Socket(InetAddress.getLoopbackAddress(), port)) {
            socket.setSoTimeout(5000);
            socket.getOutputStream().write("srvr".getBytes(StandardCharsets.US_ASCII));
            return new String(socket.getInputStream().readAllBytes(), StandardCharsets.US_ASCII).contains("Mode: ");
        } catch (IOException error) {
            return false;
        }
    }

    @Override
    public int getClientPort() {
        return port;
    }

    @Override
    public void kill() {
        close();
    }

    @Override
    public void close() {
        if (process != null) {
            process.destroyForcibly().onExit().join();
        }
    }
}
