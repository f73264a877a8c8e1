package mqe.device;

import java.io.IOException;
import java.util.Collections;
import java.util.Map;

/** Polls for messages, handles each in a transaction, and then settles it. */
final class Receiver {
    /** The last uid is not enough: after "devices reset", other messages can overtake an unconfirmed one. */
    private static final long UIDS_KEPT = 1_000;
    private static final String REJECT_CORRUPT = "/reject?reason=2195";

    private final Database database;
    private final Outbox outbox;
    private final RestoreGuard guard;
    private final Sender sender;
    private final Link link;
    private final Inbox inbox;

    Receiver(Database database, Outbox outbox, RestoreGuard guard, Sender sender, Link link, Inbox inbox) {
        this.database = database;
        this.outbox = outbox;
        this.guard = guard;
        this.sender = sender;
        this.link = link;
        this.inbox = inbox;
    }

    /** Repeats the only confirmation that can be missing. Urgent messages could displace its uid before the message is repeated. */
    void confirmLast() throws DeviceException, InterruptedException {
        String uid = database.lastHandled();
        if (uid != null) {
            link.retry(() -> settle(uid, null, null));
        }
    }

    <E extends Exception> void run(Handler<E> handler) throws E, DeviceException, InterruptedException {
        while (!link.isClosed()) {
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
            Inbox.Delivery delivery = link.retry(this::poll);
            if (delivery == null) {
                continue;
            }
            Message message = delivery.message;
            String refusal = delivery.isCorrupt
                    ? REJECT_CORRUPT
                    : database.<String, E>write(() -> handle(message, handler), result -> result == null);
            // A message that the handler has released keeps its file for the next delivery.
            if (refusal == null || !refusal.startsWith("/release") || message.isExpired()) {
                inbox.discard(delivery.digest);
            }
            sender.wake();
            // Retry the settlement instead of polling again, which would count towards the delivery limit.
            link.retry(() -> settle(message.uid(), message.header("ETag"), refusal));
        }
    }

    private Inbox.Delivery poll() throws IOException, DeviceException {
        guard.coverHandled(link);
        return inbox.next();
    }

    /** Returns the {@link Transaction#refusal}, or null to commit and confirm. */
    private <E extends Exception> String handle(Message message, Handler<E> handler) throws E, StorageException {
        Storage storage = database.storage;
        if (database.isHandled(message.uid())) {
            return null;
        }
        if (message.isExpired()) {
            // The gateway repeats an expired message only in case it was handled. A release lets it expire.
            return "/release";
        }
        storage.execute("INSERT INTO mqe_handled (uid) VALUES (?)", message.uid());
        storage.execute("DELETE FROM mqe_handled WHERE id <= (SELECT MAX(id) FROM mqe_handled) - ?", UIDS_KEPT);
        Transaction transaction = new Transaction(outbox, true);
        try {
            handler.handle(message, transaction);
        } finally {
            transaction.close();
        }
        return transaction.refusal();
    }

    private Void settle(String uid, String delivery, String refusal) throws IOException, DeviceException {
        String path = "/messages/" + Syntax.encode(uid);
        Response response;
        if (refusal == null) {
            guard.coverHandled(link);
            response = link.request("DELETE", path, Link.NO_HEADERS, null);
        } else {
            Map<String, String> headers = delivery == null ? Link.NO_HEADERS : Collections.singletonMap("If-Match", delivery);
            response = link.request("POST", path + refusal, headers, Link.NO_BODY);
        }
        if (response.status != 204) {
            throw link.unexpected(response);
        }
        return null;
    }
}
