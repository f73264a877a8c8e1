package mqe.device;

import java.io.IOException;
import java.util.Collections;
import java.util.Map;

/** Polls for messages, handles each in a transaction, and then settles it. */
final class Receiver {
    /** The last uid is not enough: after "devices reset", other messages can overtake an unconfirmed one. */
    private static final long UIDS_KEPT = 1_000;

    private final Database database;
    private final Outbox outbox;
    private final RestoreGuard guard;
    private final Sender sender;
    private final Link link;

    Receiver(Database database, Outbox outbox, RestoreGuard guard, Sender sender, Link link) {
        this.database = database;
        this.outbox = outbox;
        this.guard = guard;
        this.sender = sender;
        this.link = link;
    }

    <E extends Exception> void run(Handler<E> handler) throws E, DeviceException, InterruptedException {
        while (!link.isClosed()) {
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
            Message message = link.retry(this::poll);
            if (message == null) {
                continue;
            }
            String refusal = database.<String, E>write(() -> handle(message, handler), result -> result == null);
            sender.wake();
            // Retry the settlement instead of polling again, which would count towards the delivery limit.
            link.retry(() -> settle(message, refusal));
        }
    }

    private Message poll() throws IOException, DeviceException {
        guard.coverHandled(link);
        Response response = link.poll();
        if (response.status == 204) {
            return null;
        }
        if (response.status != 200 || response.header("Mq-Uid") == null) {
            throw link.unexpected(response);
        }
        try {
            return new Message(response);
        } catch (IllegalArgumentException e) {
            throw new IOException("the response has invalid properties", e);
        }
    }

    /** Returns the {@link Transaction#refusal}, or null to commit and confirm. */
    private <E extends Exception> String handle(Message message, Handler<E> handler) throws E, StorageException {
        Storage storage = database.storage;
        if (!storage.query("SELECT 1 FROM mqe_handled WHERE uid = ?", message.uid()).isEmpty()) {
            return null;
        }
        if ("0".equals(message.header("Mq-Expiry"))) {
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

    private Void settle(Message message, String refusal) throws IOException, DeviceException {
        String path = "/messages/" + Syntax.encode(message.uid());
        Response response;
        if (refusal == null) {
            guard.coverHandled(link);
            response = link.request("DELETE", path, Link.NO_HEADERS, null);
        } else {
            String delivery = message.header("ETag");
            Map<String, String> headers = delivery == null ? Link.NO_HEADERS : Collections.singletonMap("If-Match", delivery);
            response = link.request("POST", path + refusal, headers, Link.NO_BODY);
        }
        if (response.status != 204) {
            throw link.unexpected(response);
        }
        return null;
    }
}
