package mqe.device;

import static mqe.device.MockGateway.page;
import static mqe.device.MockGateway.response;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.util.concurrent.TimeUnit;
import org.junit.jupiter.api.Test;
import org.junit.jupiter.params.ParameterizedTest;
import org.junit.jupiter.params.provider.ValueSource;

class ProxyTest extends Fixture {
    @ParameterizedTest
    @ValueSource(ints = {200, 201, 204, 302, 400, 401, 403, 404, 407, 409, 413, 421, 422, 502})
    void pageDecidesNothing(int status) throws Exception {
        for (String route : new String[] {"HEAD", "/incarnations", "/next", "/queues/", "DELETE"}) {
            gateway.script(route, page(status));
        }
        gateway.script("/next", message("u1", "a", "Mq-Reply-To: Q"));
        runUntil(this::record, () -> seen("DELETE", 2).call() && seen("/queues/", 2).call() && device.pending(1).isEmpty());
        assertItems(ledger(), "a");
        assertItems(device.refused(9));
        assertEquals(gateway.puts().get(0), gateway.puts().get(1));
    }

    @Test
    void jsonPageDecidesNothing() throws Exception {
        // Only the header tells a current gateway's error from a proxy's of the same form.
        String body = isGatewayOlder() ? "{\"message\":\"no\"}" : "{\"error\":\"no\"}";
        gateway.script("/queues/", response(400, body).replace("400 X", "400 Page"));
        send("a");
        device.flush();
        assertItems(gateway.puts(), "2/1 a", "2/1 a");
        assertEquals(2, gateway.requests("HEAD").size());
    }

    @Test
    void pageBeforeALongBodyDoesNotRefuseIt() throws Exception {
        gateway.script("/queues/", page(413), response(422, ""));
        device.transaction(transaction -> transaction.send("Q", OutgoingMessage.bytes(new byte[1 << 20])));
        device.flush();
        assertEquals("HTTP 422", device.refused(9).get(0).refusal());
        assertEquals(2, gateway.puts().size());
    }

    @Test
    void sizeLimitOfAProxyIsNamed() throws Exception {
        reopen(options(gateway.url()).backoffMillis(3_000_000, 3_000_000));
        gateway.script("/queues/", page(413));
        send("a");
        runUntil(this::record, () -> hasTrouble("client_max_body_size"));
    }

    @Test
    void unauthorizedPageIsNotConfirmedByAnother() throws Exception {
        gateway.script("/queues/", page(401));
        gateway.script("/messages/0/body", page(401));
        send("a");
        device.flush();
        assertItems(gateway.puts(), "2/1 a", "2/1 a");
    }

    @Test
    void putThatAProxyNeverPassesCanBeSetAside() throws Exception {
        send("long", "short");
        gateway.script("/queues/", page(413));
        reopen(options(gateway.url()).backoffMillis(60_000, 60_000));
        runUntil(this::record, () -> hasTrouble("413"));
        device.setAside(device.pending(1).get(0));
        device.flush();
        assertItems(gateway.puts(), "2/1 long", "2/2 short");
        assertItems(bodies(device.refused(9)), "long");
    }

    @Test
    void portalDoesNotHideARestore() throws Exception {
        device.flush();
        gateway.counter.incrementAndGet();
        gateway.script("HEAD", page(200), page(200));
        String withoutLength = "HTTP/1.1 200 Page\r\nX-Truncated: yes\r\n\r\nLog in";
        gateway.script("/incarnations", page(200), page(302), page(400), page(401), withoutLength);
        assertThrows(RestoredDatabaseException.class, device::flush);
    }

    @Test
    void reservationStaysInDoubtAfterAServerErrorOrATruncatedResponse() throws Exception {
        device.flush();
        gateway.script("/incarnations", page(504), "HTTP/1.1 201 X");
        gateway.counter.incrementAndGet();
        device.flush();
    }

    @Test
    void forwardProxyMayCloseEachConnection() throws Exception {
        try (MockGateway target = new MockGateway()) {
            gateway.closesLate = true;
            reopen(options(target.url()).proxy(gateway.url()));
            send("a", "b");
            assertTrue(device.flush(20, TimeUnit.SECONDS));
            assertItems(gateway.puts(), "2/1 a", "2/2 b");
            assertItems(storage.query("SELECT * FROM mqe_reservations"));
        }
    }

    @Test
    void forwardProxyGetsEveryRequest() throws Exception {
        try (MockGateway target = new MockGateway()) {
            reopen(options(target.url()).proxy(gateway.url()));
            send("a");
            device.flush();
            assertEquals("POST " + target.url() + "/v1/devices/DEV%3A1/queues/SALES", gateway.requests("/queues/").get(0).line);
            assertItems(target.requests(""));
        }
    }
}
