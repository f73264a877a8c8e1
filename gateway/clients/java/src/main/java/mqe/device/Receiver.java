package mqe.device;

import java.io.IOException;
import java.util.Collections;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/** Polls for messages, handles each in a transaction, and then settles it. */
final class Receiver {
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
            if (delivery != null) {
                process(delivery, handler);
            }
        }
    }

    private Inbox.Delivery poll() throws IOException, DeviceException {
        guard.coverHandled(link);
        return inbox.next();
    }

    private <E extends Exception> void process(Inbox.Delivery delivery, Handler<E> handler)
            throws E, DeviceException, InterruptedException {
        Message message = delivery.message;
        String refusal;
        if (delivery.isCorrupt) {
            refusal = REJECT_CORRUPT;
        } else if (database.isHandled(message.uid())) {
            refusal = null;
        } else if (message.isExpired()) {
            // The gateway repeats an expired message only in case it was handled. A release lets it expire.
            refusal = "/release";
        } else {
            Message whole = message.lacksProperties() ? link.retry(() -> inbox.fetchProperties(delivery)) : message;
            Transaction ended = whole == null ? null : handle(delivery, whole, handler);
            link.clearLocalTrouble();
            if (ended == null) {
                return;
            }
            refusal = ended.refusal();
        }

        // A message that the handler has released keeps its file for the next delivery.
        if (refusal == null || !refusal.startsWith("/release") || message.isExpired()) {
            inbox.discard(delivery.digest);
        }
        sender.wake();
        // Retry the settlement instead of polling again, which would count towards the delivery limit.
        link.retry(() -> settle(message.uid(), message.header("ETag"), refusal));
    }

    /**
     * Holds a message until the handler has committed, rejected or released it, because each fetch counts towards the delivery limit.
     * Returns the last transaction, or null if the body must be downloaded again.
     */
    private <E extends Exception> Transaction handle(Inbox.Delivery delivery, Message message, Handler<E> handler)
            throws E, StorageException {
        long failures = 0;
        while (true) {
            try {
                if (!inbox.provideFile(delivery)) {
                    return null;
                }
            } catch (StorageException e) {
                link.awaitStorage(e, ++failures);
                continue;
            }

            GuardedTransaction guarded = new GuardedTransaction(database);
            Transaction transaction = new Transaction(outbox, guarded, true);
            try {
                guarded.<E>run(passed -> handler.handle(message, passed), transaction, message.uid());
            } catch (Throwable failure) {
                if (!StorageFailures.isTemporary(failure)) {
                    reportFailure(message, failure);
                    throw failure;
                }
                link.awaitStorage(failure, ++failures);
                // The failure may have come after the commit.
                if (database.isHandled(message.uid())) {
                    return transaction;
                }
                continue;
            }

            int seconds = transaction.retrySeconds();
            if (seconds == 0) {
                return transaction;
            }
            failures = 0;
            link.pause("the handler retries " + message.uid() + " after " + seconds + " s", TimeUnit.SECONDS.toMillis(seconds));
        }
    }

    /** Makes a failure count towards the delivery limit, unless any other message would have failed too. */
    private void reportFailure(Message message, Throwable failure) {
        if (!(failure instanceof TransactionMisuse) && !StorageFailures.concernsDatabase(failure)) {
            link.report("/messages/" + Syntax.encode(message.uid()) + "/failed", Link.NO_HEADERS, Link.NO_BODY);
        }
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
