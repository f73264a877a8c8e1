package mqe.device;

import static mqe.device.MockGateway.LOST;
import static mqe.device.MockGateway.response;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.reflect.Proxy;
import java.util.Collections;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicReference;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.api.function.Executable;

class SendingTest extends Fixture {
    @Test
    void undecidedPutKeepsItsNumbers() throws Exception {
        gateway.script("/queues/", LOST, response(503, ""), response(404, ""), response(201, "", "Mq-Repeat: verified"));
        send("a", "");
        device.flush();
        assertItems(gateway.puts(), "2/1 a", "2/1 a", "2/1 a", "2/1 a", "2/2 ");
        assertItems(device.pending(9));
    }

    @Test
    void refusedPutsAreKeptUntilRemoved() throws Exception {
        gateway.script("/queues/", response(400, ""), response(403, "{\"error\":\"no\",\"reason\":2035}"), response(422, ""));
        send("a", "b", "c", "d");
        device.flush();
        assertItems(gateway.puts(), "2/1 a", "2/2 b", "2/3 c", "2/4 d");
        assertTrue(device.refused(9).get(1).refusal().contains("2035"));
        device.removeRefused(device.refused(9).get(1));
        assertItems(bodies(device.refused(9)), "a", "c");
    }

    @Test
    void resentPutGoesLastWithANewNumber() throws Exception {
        gateway.script("/queues/", response(400, ""));
        send("a");
        device.flush();
        send("b");
        OutboxEntry refused = device.refused(1).get(0);
        device.resend(refused);
        device.resend(refused);
        device.flush();
        assertItems(gateway.puts(), "2/1 a", "2/2 b", "2/3 a");
        assertItems(device.refused(9));
    }

    @Test
    void flushGivesUpAfterItsTimeout() throws Exception {
        gateway.always = response(503, "", "Retry-After: 3000");
        send("a");
        assertFalse(device.flush(50, TimeUnit.MILLISECONDS));
        gateway.always = null;
        assertTrue(device.flush(Long.MAX_VALUE, TimeUnit.DAYS));
        assertItems(gateway.puts(), "2/1 a");
    }

    @Test
    void tokenChangesWhileTheDeviceRuns() throws Exception {
        gateway.script("/next", message("u1", "a"));
        runUntil((message, transaction) -> device.setToken("new"), seen("DELETE", 1));
        assertEquals("Bearer new", gateway.requests("DELETE").get(0).headers.get("Authorization"));
    }

    @Test
    void oversizedPutIsRefusedBeforeItsBody() throws Exception {
        gateway.script("/queues/", response(413, ""));
        device.transaction(transaction -> transaction.send("Q", OutgoingMessage.bytes(new byte[1 << 20])));
        device.flush();
        assertEquals("HTTP 413", device.refused(9).get(0).refusal());
    }

    @Test
    void longPutIsSentFromAnyStorage() throws Exception {
        String body = String.join("", Collections.nCopies(300_000, "0123456"));
        gateway.putBytesMax = body.length();
        send(body);
        device.flush();
        Object other = Proxy.newProxyInstance(Storage.class.getClassLoader(), new Class<?>[] {Storage.class},
                (proxy, method, arguments) -> method.invoke(storage, arguments));
        device = Device.open(options(gateway.url()), (Storage) other);
        send(body);
        device.flush();
        assertEquals(2, gateway.requests("/queues/").stream().filter(put -> put.body.equals(body)).count());
    }

    @Test
    void refusedDeviceKeepsItsOutbox() throws Exception {
        send("a");
        gateway.script("/body", response(401, "", "WWW-Authenticate: Bearer"));
        for (String refusal : new String[] {response(401, "", "WWW-Authenticate: Bearer"), response(403, "{\"error\":\"origin\"}")}) {
            gateway.script("/queues/", refusal);
            assertThrows(AccessDeniedException.class, device::flush);
        }
        device.flush();
        assertItems(gateway.puts(), "2/1 a", "2/1 a", "2/1 a");
    }

    @Test
    void conflictingResultIsRefusedOnlyIfItIsARepeatedFailure() throws Exception {
        String conflict = response(409, "");
        gateway.script("/results/", conflict, conflict, response(204, ""), conflict, conflict);
        gateway.script("/next", message("u1", "a", "Mq-Message-Id: 0c", "Mq-Properties: mqe_result=true"));
        runUntil((message, transaction) -> {
            transaction.reportApplied(message);
            transaction.reportFailed(message, "late");
        }, () -> !device.refused(1).isEmpty());
        assertItems(bodies(device.refused(9)), "failed: late");
    }

    @Test
    void propertiesStayText() throws Exception {
        device.transaction(transaction -> transaction.send("Q", OutgoingMessage.text("a").property("a=b", "é+\r\nX: 1&c").priority(3)));
        assertEquals(Collections.singletonMap("a=b", "é+\r\nX: 1&c"), device.pending(1).get(0).properties());
        device.flush();
        MockGateway.Request put = gateway.requests("/queues/").get(0);
        assertEquals("a%3Db=%C3%A9%2B%0D%0AX%3A%201%26c", put.headers.get("Mq-Properties"));
        assertEquals("3", put.headers.get("Mq-Priority"));
    }

    @Test
    void invalidInputFailsAtTheCall() throws Exception {
        OutgoingMessage text = OutgoingMessage.text("a");
        Executable[] calls = {
            () -> device.transaction(transaction -> transaction.send("A B", text)),
            () -> device.transaction(transaction -> transaction.send("..", text)),
            () -> device.transaction(transaction -> transaction.send("Q@", text)),
            () -> OutgoingMessage.text("\ud800"),
            () -> text.property("", "a"),
            () -> text.property("a", null),
            () -> text.property("a", String.join("", Collections.nCopies(2_000, "é"))),
            () -> text.contentType("text/plain\r\nX: 1"),
            () -> text.correlationId("abc"),
            () -> text.priority(10),
            () -> text.expirySeconds(0),
            () -> new DeviceOptions("http://127.0.0.1", "a/b"),
            () -> options("127.0.0.1:8080"),
            () -> options("http://127.0.0.1,"),
            () -> options("http://user:password@127.0.0.1"),
            () -> options("https://127.0.0.1,http://127.0.0.1"),
            () -> options("http://127.0.0.1").tls(Tls.socketFactory(null, null, null)),
            () -> options("http://127.0.0.1").proxy("127.0.0.1:3128"),
            () -> options("http://127.0.0.1").proxy("http://user:password@127.0.0.1:3128"),
            () -> options("http://127.0.0.1").token("a\nb"),
        };
        for (int i = 0; i < calls.length; i++) {
            assertThrows(IllegalArgumentException.class, calls[i], "call " + i);
        }
        assertItems(device.pending(9));
    }

    @Test
    void transactionsCannotBeNestedOrKept() throws Exception {
        AtomicReference<Transaction> kept = new AtomicReference<>();
        device.transaction(kept::set);
        assertThrows(IllegalStateException.class, () -> kept.get().send("Q", OutgoingMessage.text("a")));
        assertThrows(IllegalStateException.class, () -> device.transaction(transaction -> send("a")));
        assertItems(device.pending(9));
    }

    @Test
    void databaseOfAnotherDeviceIsRefused() {
        assertThrows(StorageException.class, () -> reopen(new DeviceOptions(gateway.url(), "OTHER")));
    }
}
