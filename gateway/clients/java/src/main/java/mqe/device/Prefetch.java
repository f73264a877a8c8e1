package mqe.device;

import java.io.IOException;
import java.util.ArrayDeque;
import java.util.ArrayList;
import java.util.Collections;
import java.util.Deque;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;
import java.util.logging.Level;

/** The messages of a batch that wait for the handler, and the confirmations that wait for the next exchange. */
final class Prefetch {
    private final DeviceOptions options;
    private final Database database;
    private final RestoreGuard guard;
    private final Link link;
    private final Inbox inbox;
    private final Exchanger exchanger;
    private final Deque<Inbox.Delivery> waiting = new ArrayDeque<>();
    private final List<String> confirmations = new ArrayList<>();
    /** The first of the messages that the gateway is to take back, or null. */
    private Message returned;
    private boolean isDownloadDue;
    private long sentAt;
    private long receivedAt;
    private int begun;

    Prefetch(DeviceOptions options, Database database, RestoreGuard guard, Link link, Inbox inbox) {
        this.options = options;
        this.database = database;
        this.guard = guard;
        this.link = link;
        this.inbox = inbox;
        exchanger = new Exchanger(link);
    }

    /** Returns whether the next request for messages is {@link #fetch}. After any other, a return could be wrong. */
    boolean takesNextTurn() throws IOException, DeviceException {
        boolean takesTurn = !isDownloadDue && inbox.isIdle() && link.hasBatches();
        isDownloadDue = false;
        if (!takesTurn) {
            returned = null;
        }
        return takesTurn;
    }

    /** Settles the last batch, and gets the next one. */
    void fetch() throws IOException, DeviceException {
        long began = System.nanoTime();
        List<Inbox.Delivery> deliveries = new ArrayList<>();
        for (Response item : exchange(link, exchanger, true)) {
            if ("message".equals(item.header("item"))) {
                deliveries.add(inbox.shortDelivery(item));
            }
            isDownloadDue |= "download".equals(item.header("item"));
        }
        waiting.addAll(deliveries);
        receivedAt = System.nanoTime();
        // The lifetimes in a long response have run while it was on its way.
        sentAt = deliveries.size() > 1 ? began : receivedAt;
    }

    /** Returns null at the end of the batch, or if its next message may meanwhile have been withdrawn or have expired. */
    Inbox.Delivery next() {
        Inbox.Delivery next = waiting.peek();
        boolean isStale = begun > 0 && System.nanoTime() - receivedAt > 2 * exchanger.pace.holdNanos();
        if (next == null || link.isClosed() || isStale || hasExpiredSinceSent(next)) {
            return null;
        }
        begun++;
        return waiting.remove();
    }

    void confirm(Message message) {
        confirmations.add(message.uid());
    }

    /** Gives up the messages that the handler has not begun. */
    void endBatch() throws StorageException {
        if (begun > 0) {
            exchanger.pace.onHandled(begun, System.nanoTime() - receivedAt, waiting.isEmpty());
            begun = 0;
        }
        List<Inbox.Delivery> rest = new ArrayList<>(waiting);
        waiting.clear();
        // After a crash, the gateway repeats messages that have been handled.
        for (Inbox.Delivery delivery : rest) {
            if (database.isHandled(delivery.message.uid())) {
                return;
            }
        }
        returned = rest.isEmpty() ? returned : rest.get(0).message;
    }

    /** Ends the batch, and makes one attempt to tell the gateway. Any failure recurs at the next exchange. */
    void settleEarly() {
        settleOnce(link, exchanger);
    }

    /** Like {@link #settleEarly}, also if the device is closed, but with a short timeout. */
    void settleBeforeExit() {
        Link last = link.forLastRequest();
        database.retryWith(null);
        settleOnce(last, new Exchanger(last));
    }

    private void settleOnce(Link over, Exchanger with) {
        try {
            endBatch();
            if (hasSettlements()) {
                exchange(over, with, false);
            }
        } catch (IOException | DeviceException e) {
            Link.LOG.log(Level.FINE, "cannot settle the batch yet", e);
        }
    }

    private List<Response> exchange(Link over, Exchanger with, boolean fetches) throws IOException, DeviceException {
        Batch batch = new Batch();
        for (String uid : confirmations) {
            batch.add("confirm", Collections.singletonMap("mq-uid", uid), Link.NO_BODY);
        }
        if (returned != null) {
            Map<String, String> headers = new HashMap<>();
            headers.put("mq-uid", returned.uid());
            headers.put("if-match", returned.header("ETag"));
            batch.add("return", headers, Link.NO_BODY);
        }
        Response response;
        if (!guard.coversHandled()) {
            response = guard.checkpoint(over, expected -> with.send(batch, fetches, expected));
        } else {
            response = hasSettlements() ? with.send(batch, fetches, null) : with.poll(options);
        }
        List<Response> items = with.items(response);
        confirmations.clear();
        returned = null;
        return items;
    }

    private boolean hasSettlements() {
        return !confirmations.isEmpty() || returned != null;
    }

    private boolean hasExpiredSinceSent(Inbox.Delivery delivery) {
        String seconds = delivery.message.header("Mq-Expiry");
        long elapsed = TimeUnit.NANOSECONDS.toSeconds(System.nanoTime() - sentAt);
        return seconds != null && !delivery.message.isExpired() && elapsed >= Long.parseLong(seconds);
    }
}
