package mqe.device;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertNull;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Path;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** The device holds a message while its storage is full or busy, or its handler asks for that. */
class WaitingTest extends Fixture {
    private final AtomicInteger calls = new AtomicInteger();

    @Test
    void fullDatabaseHoldsTheMessage() throws Exception {
        storage.execute("CREATE TABLE pictures (data)");
        storage.query("PRAGMA max_page_count = 30");
        gateway.script("/next", message("u1", "a"), message("u2", "b"));
        runUntil((message, transaction) -> {
            if (calls.incrementAndGet() == 20) {
                assertTrue(hasTrouble("disk is full"));
                storage.query("PRAGMA max_page_count = 1000");
            }
            record(message, transaction);
            try {
                storage.execute("INSERT INTO pictures VALUES (ZEROBLOB(200000))");
            } catch (StorageException e) {
                // An application may wrap the error, or even ignore it.
                if (calls.get() % 2 == 0) {
                    throw new IOException(new IllegalArgumentException(e));
                }
                storage.execute("INSERT INTO pictures VALUES (ZEROBLOB(200000))");
            }
        }, () -> seen("DELETE", 2).call() && device.trouble() == null);
        assertItems(ledger(), "a", "b");
        assertEquals(21, calls.get());
        assertItems(gateway.requests("/failed"));
    }

    @ParameterizedTest
    @ValueSource(strings = {"reject", "release", "throw", "reject after JDBC"})
    void caughtFullDatabaseGivesNothingUp(String reaction) throws Exception {
        storage.execute("CREATE TABLE pictures (data UNIQUE)");
        storage.query("PRAGMA max_page_count = 30");
        gateway.script("/next", message("u1", "a"));
        runUntil((message, transaction) -> {
            if (calls.incrementAndGet() == 3) {
                storage.query("PRAGMA max_page_count = 1000");
            }
            try {
                // SQLite undoes only this statement, and keeps the transaction open.
                String insert = "INSERT INTO pictures SELECT ZEROBLOB(200000) UNION SELECT 1";
                if (reaction.endsWith("JDBC")) {
                    connection.createStatement().executeUpdate(insert);
                } else {
                    storage.execute(insert);
                }
                record(message, transaction);
            } catch (StorageException | SQLException e) {
                if (reaction.startsWith("reject")) {
                    transaction.reject(1);
                } else if (reaction.equals("release")) {
                    transaction.release(0);
                } else {
                    throw new IOException("cannot save");
                }
            }
        }, () -> seen("DELETE", 1).call() || seen("/u1/re", 1).call());
        assertItems(ledger(), "a");
    }

    @Test
    void caughtConstraintErrorCanReject() throws Exception {
        storage.execute("CREATE TABLE pictures (data NOT NULL)");
        gateway.script("/next", message("u1", "a"));
        runUntil((message, transaction) -> {
            assertThrows(StorageException.class, () -> storage.execute("INSERT INTO pictures VALUES (NULL)"));
            transaction.reject(1);
        }, seen("/reject", 1));
    }

    @Test
    void fullDiskHoldsTheMessage() throws Exception {
        gateway.script("/next", message("u1", "a"));
        runUntil((message, transaction) -> {
            if (calls.incrementAndGet() < 3) {
                throw new IllegalStateException(new IOException("/receipts/1: No space left on device"));
            }
            record(message, transaction);
        }, seen("DELETE", 1));
        assertItems(ledger(), "a");
    }

    @Test
    void readerThatBlocksTheCommitHoldsTheMessage() throws Exception {
        try (Connection other = otherConnection()) {
            JdbcStorage reader = new JdbcStorage(other);
            gateway.script("/next", message("u1", "a"), message("u2", "b"));
            runUntil((message, transaction) -> {
                record(message, transaction);
                if (calls.incrementAndGet() == 1) {
                    reader.execute("BEGIN");
                    reader.query("SELECT * FROM ledger");
                } else if (calls.get() == 3) {
                    reader.rollback();
                }
            }, seen("DELETE", 2));
        }
        assertItems(ledger(), "a", "b");
        assertEquals(4, calls.get());
    }

    @Test
    void busyDatabaseDelaysTheLibrarysOwnWrites() throws Exception {
        send("sale");
        try (Connection other = otherConnection()) {
            JdbcStorage writer = new JdbcStorage(other);
            writer.execute("BEGIN EXCLUSIVE");
            assertFalse(device.flush(50, TimeUnit.MILLISECONDS));
            assertThrows(StorageException.class, () -> send("refused"));

            gateway.script("/next", message("u1", "a"));
            runUntil(this::record, () -> {
                if (hasTrouble("SQLITE_BUSY") && calls.getAndIncrement() == 0) {
                    writer.rollback();
                }
                return seen("DELETE", 1).call() && seen("/queues/", 1).call();
            });
        }
        assertItems(ledger(), "a");
        assertEquals(1, gateway.puts().size());
    }

    @Test
    void closeEndsTheWait() throws Exception {
        reopen(options(gateway.url()).backoffMillis(3_000_000, 3_000_000));
        gateway.script("/next", message("u1", "a"));
        runUntil((message, transaction) -> {
            throw new SQLException("[SQLITE_FULL]", null, 13);
        }, () -> hasTrouble("SQLITE_FULL"));
        assertItems(gateway.verdicts("u1"));
        assertNull(device.trouble());
    }

    @Test
    void retryAfterKeepsTheOrderAndTheOutboxContinues() throws Exception {
        gateway.script("/next", message("u1", "a"), message("u2", "b"));
        runUntil((message, transaction) -> {
            record(message, transaction);
            if (gateway.puts().isEmpty()) {
                transaction.retryAfter(1);
            }
        }, () -> {
            if (hasTrouble("retries u1") && calls.getAndIncrement() == 0) {
                send("sale");
            }
            return seen("DELETE", 2).call();
        });
        assertItems(ledger(), "a", "b");
        assertEquals(1, gateway.verdicts("u1").size());
    }

    @Test
    void unwritableFileHoldsAShortMessage() throws Exception {
        Path obstacle = Files.createFile(directory.resolve("obstacle"));
        reopen(options(gateway.url()).bodyFiles(true).downloadDirectory(obstacle.toFile()));
        gateway.script("/next", message("u1", "a"));
        runUntil(this::record, () -> {
            if (hasTrouble("cannot store") && calls.getAndIncrement() == 0) {
                Files.delete(obstacle);
            }
            return seen("DELETE", 1).call();
        });
        assertItems(ledger(), "a");
    }

    @Test
    void movedFileIsProvidedAgain() throws Exception {
        reopen(options(gateway.url()).bodyFiles(true));
        gateway.script("/next", message("u1", "short"));
        gateway.add("u2", "long");
        runUntil((message, transaction) -> {
            record(message, transaction);
            Files.delete(message.file().toPath());
            if (calls.incrementAndGet() % 2 == 1) {
                throw new SQLException("[SQLITE_BUSY]", null, 5);
            }
        }, seen("DELETE", 2));
        assertItems(ledger(), "short", "long");
        assertEquals(1, gateway.requests("GET /v1/devices/DEV%3A1/messages/u2/body").size());
    }

    private Connection otherConnection() throws Exception {
        storage.query("PRAGMA busy_timeout = 0");
        return DriverManager.getConnection("jdbc:sqlite:" + directory.resolve("till.db"));
    }
}
