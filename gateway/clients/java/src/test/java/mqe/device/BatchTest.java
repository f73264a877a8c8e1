package mqe.device;

import static mqe.device.MockGateway.LOST;
import static mqe.device.MockGateway.page;
import static mqe.device.MockGateway.response;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.stream.Collectors;
import org.junit.jupiter.api.BeforeEach;
import org.junit.jupiter.api.Test;

/** Batches against scripted responses. The tills' suite runs them against a gateway. */
class BatchTest extends Fixture {
    private static final String FETCH = "&bytes=";
    private static final String SEND = "messages=0";
    private static final String NOTHING = response(204, "");

    @BeforeEach
    void offerBatches() {
        gateway.hasBatches = true;
    }

    @Test
    void confirmationsTravelWithTheNextRequest() throws Exception {
        gateway.script(FETCH, messages("a", "b"), LOST, messages("c"));
        runUntil(this::record, seen("wait=180", 1));
        assertItems(ledger(), "a", "b", "c");
        assertItems(items(FETCH), "confirm a confirm b", "confirm a confirm b", "confirm c");
        assertItems(gateway.requests("/messages"));
    }

    @Test
    void failedHandlerConfirmsTheEarlierMessagesAndReturnsTheLaterOnes() throws Exception {
        gateway.script(FETCH, messages("a", "b", "c", "d"));
        assertThrows(IOException.class, () -> device.run((message, transaction) -> {
            if (message.text().equals("b")) {
                throw new IOException("poison");
            }
        }));
        assertItems(items(SEND), "confirm a return c");
    }

    @Test
    void waitingHandlerReturnsTheRestFirst() throws Exception {
        gateway.script(FETCH, messages("a", "b"));
        runUntil((message, transaction) -> transaction.retryAfter(3_600), () -> !items(SEND).isEmpty());
        assertEquals("return b", items(SEND).get(0));
    }

    @Test
    void closingTheDeviceConfirmsWhatItHasHandled() throws Exception {
        gateway.script(FETCH, messages("a", "b"));
        device.run((message, transaction) -> device.close());
        assertItems(items(SEND), "confirm a return b");
        List<MockGateway.Request> requests = gateway.requests(SEND);
        assertTrue(requests.get(requests.size() - 1).headers.get("Mq-Checkpoint").matches("\\d+-\\d+-\\d+"));
    }

    @Test
    void closingTheDeviceEndsAPollThatHasBegunItsResponse() throws Exception {
        String head = "HTTP/1.1 200 X\r\nContent-Type: " + Batch.MEDIA_TYPE + "\r\nTransfer-Encoding: chunked\r\n\r\n";
        gateway.script("wait=180", head + "1\r\n\n\r\n");
        reopen(options(gateway.url()).timeoutMillis(3_600_000));
        runUntil(this::record, seen("wait=180", 1));
        assertEquals(1, gateway.requests("wait=180").size());
    }

    @Test
    void putsAfterABusyOneAreRepeatedWithTheirNumbers() throws Exception {
        send("1", "2", "3", "4");
        gateway.script(SEND, NOTHING, NOTHING, outcomes(201), outcomes(422, 503, 503), outcomes(201), outcomes(201));
        device.flush();
        assertItems(items(SEND), "put 1", "put 2 put 3 put 4", "put 3", "put 4");
        assertItems(bodies(device.refused(9)), "2");
    }

    @Test
    void restoredDatabaseStopsAtItsCheckpoint() throws Exception {
        runUntil(this::record, seen("wait=180", 1));
        gateway.counter.addAndGet(5);
        assertThrows(RestoredDatabaseException.class, () -> device.run(this::record));
    }

    @Test
    void firewallThatRefusesBatchesLeavesTheSingleRoutes() throws Exception {
        gateway.script("/exchange", page(403));
        send("1");
        device.flush();
        assertEquals(1, gateway.puts().size());
    }

    @Test
    void cutOrExpandingBatchIsAnOutage() throws Exception {
        Batch batch = new Batch();
        batch.add("message", Link.NO_HEADERS, "\n\nitem: end\n\n".getBytes(StandardCharsets.UTF_8));
        byte[] whole = batch.encode();
        assertEquals(13, Batch.decode(new Response(200, Link.NO_HEADERS, whole)).get(0).body.length);
        for (int length = 0; length < whole.length; length++) {
            Response cut = new Response(200, Link.NO_HEADERS, Arrays.copyOf(whole, length));
            assertThrows(IOException.class, () -> Batch.decode(cut));
        }
        Response expanding = new Response(200, Collections.singletonMap("Content-Encoding", "gzip"), Batch.compress(new byte[5_000_000]));
        assertTrue(assertThrows(IOException.class, () -> Batch.decode(expanding)).getMessage().contains("expands"));
    }

    @Test
    void batchesShrinkForASlowHandlerAndABrokenLink() {
        Pace pace = new Pace();
        assertEquals(1, pace.messages());
        pace.onHandled(1, TimeUnit.MILLISECONDS.toNanos(250), true);
        assertEquals(4, pace.messages());
        pace.onHandled(1, 1, true);
        pace.onBrokenExchange();
        assertItems(Arrays.asList(pace.messages(), pace.puts()), 25, 16);
        pace.onExchange(300, TimeUnit.MILLISECONDS.toNanos(100));
        pace.onExchange(16_000, TimeUnit.SECONDS.toNanos(4));
        assertEquals(8_000, pace.bytes());
    }

    private static String messages(String... uids) {
        return batch(Arrays.stream(uids).map(uid -> "item: message\nmq-uid: " + uid + "\netag: \"7\"\nlength: 1\n\n" + uid)
                .collect(Collectors.joining()));
    }

    private static String outcomes(int... statuses) {
        return batch(Arrays.stream(statuses).mapToObj(status -> "item: outcome\nstatus: " + status + "\n\n").collect(Collectors.joining()));
    }

    private static String batch(String items) {
        return response(200, items + "item: end\n\n", "Content-Type: " + Batch.MEDIA_TYPE, "Accept-Encoding: identity");
    }

    /** Returns the kind and the uid or number of each item, for each request that has any. */
    private List<String> items(String part) {
        return gateway.requests(part).stream()
                .map(request -> request.body.replaceAll("(?s)item: (\\w+)\n.*?(?:mq-uid|Mq-Sequence): (\\w+)\n.*?(?=item: )", "$1 $2 "))
                .map(text -> text.replace("item: end", "").trim())
                .filter(text -> !text.isEmpty())
                .collect(Collectors.toList());
    }
}
