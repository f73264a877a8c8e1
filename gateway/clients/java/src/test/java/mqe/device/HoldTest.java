package mqe.device;

import static mqe.device.MockGateway.page;
import static mqe.device.MockGateway.response;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;

import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.concurrent.atomic.AtomicInteger;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

/** The requests with which the device checks a held message, and keeps its delivery from counting. */
class HoldTest extends Fixture {
    private static final String CHECK = "HEAD /v1/devices/DEV%3A1/messages/u1/body";
    private static final String PRESENT = response(200, "", "Mq-Uid: u1");

    private final AtomicInteger calls = new AtomicInteger();

    @ParameterizedTest
    @ValueSource(ints = {404, 410})
    void withdrawnMessageIsDropped(int status) throws Exception {
        gateway.script("/next", message("u1", "a"), message("u2", "b"));
        gateway.script(CHECK, PRESENT, response(status, ""));
        runUntil(this::recordAfterOneFailure, seen("DELETE", 1));
        assertItems(ledger(), "b");
    }

    @Test
    void withdrawnMessageIsDroppedAfterRetryAfter() throws Exception {
        gateway.script("/next", message("u1", "a"), message("u2", "b"));
        gateway.script(CHECK, PRESENT, response(410, ""));
        runUntil((message, transaction) -> {
            record(message, transaction);
            if (calls.incrementAndGet() == 1) {
                transaction.retryAfter(1);
            }
        }, seen("DELETE", 1));
        assertItems(ledger(), "b");
    }

    @Test
    void messageIsHeldWhileItsLookupIsBusy() throws Exception {
        storage.query("PRAGMA busy_timeout = 0");
        try (Connection other = DriverManager.getConnection("jdbc:sqlite:" + directory.resolve("till.db"))) {
            JdbcStorage writer = new JdbcStorage(other);
            gateway.script("/next", message("u1", "a"), message("u2", "b"));
            gateway.script(CHECK, PRESENT, response(410, ""));
            gateway.observer = request -> {
                if (request.line.contains("/next") && calls.incrementAndGet() == 1) {
                    writer.execute("BEGIN EXCLUSIVE");
                } else if (request.line.equals(CHECK) && gateway.requests(CHECK).size() == 2) {
                    writer.rollback();
                }
            };
            runUntil(this::record, seen("DELETE", 1));
        }
        assertItems(ledger(), "b");
    }

    @Test
    void outageDoesNotDropTheMessage() throws Exception {
        gateway.script("/next", message("u1", "a"));
        gateway.script(CHECK, PRESENT, page(404), page(410), response(503, ""), response(401, ""), MockGateway.LOST, MockGateway.LOST);
        runUntil((message, transaction) -> {
            if (calls.incrementAndGet() < 8) {
                throw new SQLException("[SQLITE_FULL]", null, 13);
            }
            record(message, transaction);
        }, seen("DELETE", 1));
        assertItems(ledger(), "a");
    }

    @Test
    void checkFollowsATakeover() throws Exception {
        try (MockGateway second = new MockGateway()) {
            reopen(options(gateway.url() + "," + second.url()));
            gateway.script("/next", message("u1", "a"));
            gateway.script(CHECK, PRESENT, response(503, ""));
            second.counter.set(1);
            second.script(CHECK, response(410, ""));
            runUntil(this::recordAfterOneFailure, () -> !second.requests("/next").isEmpty());
        }
        assertItems(ledger());
    }

    @Test
    void holdIsExcusedBeforeItsDelay() throws Exception {
        gateway.script("/next", message("u1", "a"));
        runUntil((message, transaction) -> transaction.retryAfter(3_600), () -> hasTrouble("retries u1"));
        assertExcused();
    }

    @Test
    void misuseIsExcused() {
        gateway.script("/next", message("u1", "a"));
        assertThrows(IllegalStateException.class, () -> device.run((message, transaction) -> connection.commit()));
        assertExcused();
    }

    @Test
    void handlersOwnFailureIsNotExcused() {
        gateway.script("/next", message("u1", "a"));
        assertThrows(NumberFormatException.class, () -> device.run((message, transaction) -> Integer.parseInt(message.text())));
        assertItems(gateway.requests(CHECK));
    }

    private void assertExcused() {
        assertEquals(gateway.requests("/next").get(0).clientPort, gateway.requests(CHECK).get(0).clientPort);
    }

    private void recordAfterOneFailure(Message message, Transaction transaction) throws Exception {
        if (calls.incrementAndGet() == 1) {
            throw new SQLException("[SQLITE_FULL]", null, 13);
        }
        record(message, transaction);
    }
}
