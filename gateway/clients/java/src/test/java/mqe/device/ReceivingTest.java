package mqe.device;

import static mqe.device.MockGateway.LOST;
import static mqe.device.MockGateway.response;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.util.Collections;
import java.util.stream.Collectors;
import org.junit.jupiter.api.Test;

class ReceivingTest extends Fixture {
    private static final String REPLY_TO = "Mq-Reply-To: A/B%C@QM1";

    @Test
    void repliesAndReportsInOrder() throws Exception {
        gateway.script("/next", message("u1", "grün", REPLY_TO, "Mq-Correlation-Id: 0a0b", "Mq-Message-Id: 0c",
                "Mq-Properties: shop=a+%26+%C3%A9&mqe_result=true"));
        runUntil((message, transaction) -> {
            record(message, transaction);
            transaction.reportFailed(message, message.properties().get("shop"));
            transaction.reportApplied(message);
        }, seen("/results/", 2));
        MockGateway.Request reply = gateway.requests("/queues/").get(0);
        assertItems(ledger(), "grün");
        assertEquals("POST /v1/devices/DEV%3A1/queues/A%2FB%25C%40QM1", reply.line);
        assertEquals("done grün", reply.body);
        assertEquals("0a0b", reply.headers.get("Mq-Correlation-Id"));
        assertEquals("Bearer secret", reply.headers.get("Authorization"));
        assertItems(gateway.requests("/results/0c").stream().map(result -> result.body).collect(Collectors.toList()),
                "failed: a & é", "applied");
    }

    @Test
    void longPropertiesAreFetchedSeparately() throws Exception {
        String length = "Mq-Properties-Length: 6";
        gateway.script("/next", message("u1", "moved", length), message("u2", "cancelled", length), message("u3", "a", length),
                message("u4", "b", length, "Mq-Sha256: " + MockGateway.digest("b")));
        gateway.script("/properties", response(404, ""), response(410, ""), MockGateway.page(200), message("u9", "shop=9"),
                message("u3", "shop=3"), message("u4", "shop=4"));
        runUntil((message, transaction) -> {
            storage.execute("INSERT INTO ledger VALUES (?)", message.text() + message.properties().get("shop"));
        }, seen("DELETE", 2));
        assertItems(ledger(), "a3", "b4");
        assertEquals("mq-separate-properties, mq-reported-failures", gateway.requests("/next").get(0).headers.get("Prefer"));
    }

    @Test
    void handlerCanBeTestedWithoutAGateway() throws Exception {
        Message message = Message.of(new byte[] {'a'}, Collections.singletonMap("shop", "é"), Collections.singletonMap("Mq-Reply-To", "Q"));
        device.transaction(transaction -> record(message, transaction));
        assertEquals("é", message.properties().get("shop"));
        assertItems(bodies(device.pending(9)), "done a");
    }

    @Test
    void overtakenRepeatIsOnlyConfirmed() throws Exception {
        gateway.script("/next", message("u1", "a"), message("u2", "b"));
        runUntil(this::record, seen("/next", 3));
        gateway.script("/next", message("u1", "a", "Mq-Expiry: 0"));
        runUntil(this::record, seen("DELETE", 3));
        assertItems(ledger(), "a", "b");
    }

    @Test
    void failedConfirmationIsRepeatedWithoutPolling() throws Exception {
        gateway.script("/next", message("u1", "a"));
        gateway.script("DELETE", response(503, ""), LOST, response(409, ""));
        runUntil(this::record, seen("/next", 2));
        assertEquals(4, gateway.requests("DELETE").size());
    }

    @Test
    void exceptionRollsBackAndDoesNotConfirm() throws Exception {
        gateway.script("/next", message("u1", "a", REPLY_TO));
        assertThrows(IOException.class, () -> device.run((message, transaction) -> {
            record(message, transaction);
            throw new IOException("no paper");
        }));
        assertItems(ledger());
        assertItems(device.pending(9));
        assertItems(gateway.requests("DELETE"));

        // Only the database's files tell a new device of the failure, as after a crash.
        reopen(options(gateway.url()));
        gateway.script("/next", message("u1", "a"), message("u2", "b"));
        runUntil(this::record, seen("DELETE", 2));
        assertItems(ledger(), "a", "b");
        assertEquals(1, gateway.requests("/failed").size());
        assertTrue(gateway.requests("/u1/failed").get(0).headers.get("Prefer").contains("mq-reported-failures"));
    }

    @Test
    void declinedAndExpiredMessagesLeaveNoTrace() throws Exception {
        gateway.script("/next", message("u1", "bad", REPLY_TO), message("u2", "later"), message("u3", "old", "Mq-Expiry: 0"),
                message("u2", "now"));
        runUntil((message, transaction) -> {
            record(message, transaction);
            if (message.text().equals("bad")) {
                transaction.reject(65_000);
            } else if (message.text().equals("later")) {
                transaction.release(5);
            }
        }, seen("DELETE", 1));
        assertItems(ledger(), "now");
        assertItems(gateway.puts());
        assertEquals(1, gateway.requests("u1/reject?reason=65000").size());
        assertEquals("\"7\"", gateway.requests("u2/release?delay=5").get(0).headers.get("If-Match"));
        assertEquals(1, gateway.requests("u3/release").size());
    }

    @Test
    void truncatedResponsesAreNotMessages() throws Exception {
        String whole = message("u1", "whole", "X-Truncated: maybe");
        for (int length = 1; length <= whole.length(); length++) {
            gateway.script("/next", whole.substring(0, length));
        }
        runUntil(this::record, seen("DELETE", 1));
        assertItems(ledger(), "whole");
    }

    @Test
    void blockedOutboxDoesNotStopReceiving() throws Exception {
        gateway.script("/queues/", response(503, "", "Retry-After: 3000"));
        send("blocked");
        gateway.script("/next", message("u1", "a"), message("u2", "b"));
        runUntil(this::record, () -> seen("DELETE", 2).call() && String.valueOf(device.trouble()).contains("503"));
        assertItems(ledger(), "a", "b");
        assertEquals(1, gateway.puts().size());
        assertItems(bodies(device.pending(9)), "blocked");
    }

    @Test
    void putDoesNotWaitForThePoll() throws Exception {
        reopen(options(gateway.url()).pollSeconds(3_000));
        runUntil(this::record, () -> {
            if (seen("/next", 1).call() && device.pending(1).isEmpty() && gateway.puts().isEmpty()) {
                send("sale");
            }
            return seen("/queues/", 1).call();
        });
        assertEquals(1, gateway.requests("/next").size());
    }

    @Test
    void senderFailureEndsThePoll() throws Exception {
        gateway.script("/body", response(401, ""));
        gateway.script("/queues/", response(401, "{\"error\":\"expired\"}"));
        send("sale");
        assertTrue(assertThrows(AccessDeniedException.class, () -> device.run(this::record)).getMessage().contains("401"));
    }
}
