package mqe.device;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.nio.charset.StandardCharsets;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.concurrent.Callable;
import java.util.concurrent.FutureTask;
import java.util.stream.Collectors;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Timeout;
import org.junit.jupiter.api.io.TempDir;

/** A device with a ledger, and its mock gateway. */
@Timeout(value = 60, threadMode = Timeout.ThreadMode.SEPARATE_THREAD)
abstract class Fixture {
    @TempDir
    Path directory;
    MockGateway gateway;
    JdbcStorage storage;
    Device device;
    Connection connection;

    @BeforeEach
    void setUp() throws Exception {
        gateway = new MockGateway();
        gateway.isOlder = isGatewayOlder();
        openDatabase("till.db");
    }

    @AfterEach
    void tearDown() throws Exception {
        device.close();
        gateway.close();
        connection.close();
    }

    static String message(String uid, String body, String... headers) {
        List<String> all = new ArrayList<>(Arrays.asList(headers));
        all.add("Mq-Uid: " + uid);
        all.add("ETag: \"7\"");
        return MockGateway.response(200, body, all.toArray(new String[0]));
    }

    static void assertItems(List<?> actual, Object... expected) {
        assertEquals(Arrays.asList(expected), actual);
    }

    static List<String> bodies(List<OutboxEntry> entries) {
        return entries.stream().map(entry -> new String(entry.body(), StandardCharsets.UTF_8)).collect(Collectors.toList());
    }

    static DeviceOptions options(String addresses) {
        return new DeviceOptions(addresses, "DEV:1").token("secret").backoffMillis(1, 10);
    }

    boolean isGatewayOlder() {
        return false;
    }

    void openDatabase(String name) throws Exception {
        if (connection != null) {
            connection.close();
        }
        connection = DriverManager.getConnection("jdbc:sqlite:" + directory.resolve(name));
        storage = new JdbcStorage(connection);
        storage.execute("PRAGMA synchronous = OFF");
        storage.execute("CREATE TABLE IF NOT EXISTS ledger (body TEXT)");
        reopen(options(gateway.url()));
    }

    void reopen(DeviceOptions options) throws StorageException {
        device = Device.open(options, storage);
    }

    void send(String... texts) throws StorageException {
        device.transaction(transaction -> {
            for (String text : texts) {
                transaction.send("SALES", OutgoingMessage.text(text));
            }
        });
    }

    void record(Message message, Transaction transaction) throws StorageException {
        storage.execute("INSERT INTO ledger VALUES (?)", message.text());
        if (message.replyTo() != null) {
            transaction.reply(message, OutgoingMessage.text("done " + message.text()));
        }
    }

    List<Object> ledger() throws StorageException {
        return storage.query("SELECT body FROM ledger").stream().map(row -> row[0]).collect(Collectors.toList());
    }

    /** Runs the device until a condition holds, and then replaces it as a restart would. */
    void runUntil(Handler<?> handler, Callable<Boolean> condition) throws Exception {
        Device running = device;
        FutureTask<Void> task = new FutureTask<>(() -> {
            running.run(handler);
            return null;
        });
        new Thread(task).start();
        try {
            while (!task.isDone() && !condition.call()) {
                Thread.sleep(2);
            }
        } finally {
            running.close();
        }
        task.get();
        reopen(options(gateway.url()));
    }

    boolean hasTrouble(String part) {
        return String.valueOf(device.trouble()).contains(part);
    }

    Callable<Boolean> seen(String part, int count) {
        return () -> gateway.requests(part).size() >= count;
    }
}
