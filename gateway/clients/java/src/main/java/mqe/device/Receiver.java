package mqe.device;

import java.io.IOException;
import java.util.Collections;
import java.util.Map;

/** Polls for messages, handles each in a transaction, and then settles it. */
final class Receiver {
    private static final String REJECT_CORRUPT = "/reject?reason=2195";

    private final Database database;
    private final Outbox outbox;
    private final RestoreGuard guard;
    private final Sender sender;
    private final Link link;
    private final Inbox inbox;
    private final Prefetch prefetch;
    private final AttemptMarker marker;

    private enum State { NEW, HANDLED, WITHDRAWN }

    Receiver(Database database, Outbox outbox, RestoreGuard guard, Sender sender, Link link, Inbox inbox, Prefetch prefetch,
            AttemptMarker marker) {
        this.database = database;
        this.outbox = outbox;
        this.guard = guard;
        this.sender = sender;
        this.link = link;
        this.inbox = inbox;
        this.prefetch = prefetch;
        this.marker = marker;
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
            Inbox.Delivery single = link.retry(this::poll);
            if (single != null) {
                process(single, handler, false);
            }
            Inbox.Delivery next = prefetch.next();
            while (next != null && process(next, handler, true) && !Thread.currentThread().isInterrupted()) {
                next = prefetch.next();
            }
            prefetch.endBatch();
        }
    }

    /** Returns a message that has come on its own, or null. */
    private Inbox.Delivery poll() throws IOException, DeviceException {
        // In a batch only the device's reports count towards the delivery limit.
        if (marker.outlastsCrash() && prefetch.takesNextTurn()) {
            reportFailedAttempt();
            prefetch.fetch();
            return null;
        }
        guard.coverHandled(link);
        reportFailedAttempt();
        return inbox.next();
    }

    /** Returns whether the rest of the message's batch may follow. */
    private <E extends Exception> boolean process(Inbox.Delivery delivery, Handler<E> handler, boolean isInBatch)
            throws E, DeviceException, InterruptedException {
        Message message = delivery.message;
        Hold hold = new Hold(link, message.uid(), prefetch::settleEarly);
        State state = state(message, hold);
        link.clearLocalTrouble();
        if (state == State.WITHDRAWN) {
            return false;
        }

        String refusal;
        if (delivery.isCorrupt) {
            refusal = REJECT_CORRUPT;
        } else if (state == State.HANDLED) {
            refusal = null;
        } else if (message.isExpired()) {
            // The gateway repeats an expired message only in case it was handled. A release lets it expire.
            refusal = "/release";
        } else {
            Message whole = message.lacksProperties() ? link.retry(() -> inbox.fetchProperties(delivery)) : message;
            Transaction ended = whole == null ? null : handle(delivery, whole, handler, hold);
            link.clearLocalTrouble();
            if (ended == null) {
                // A commit that seemed to fail may have added to the outbox.
                sender.wake();
                return false;
            }
            refusal = ended.refusal();
        }

        // A message that the handler has released keeps its file for the next delivery.
        if (refusal == null || !refusal.startsWith("/release") || message.isExpired()) {
            inbox.discard(delivery.digest);
        }
        sender.wake();
        if (isInBatch && refusal == null) {
            prefetch.confirm(message);
            return true;
        }
        prefetch.settleEarly();
        // Retry the settlement instead of polling again, which would count towards the delivery limit.
        link.retry(() -> settle(message.uid(), message.header("ETag"), refusal));
        return false;
    }

    /**
     * Holds a message until the handler has committed, rejected or released it.
     * Returns the last transaction, or null if the message is withdrawn or its body must be downloaded again.
     */
    private <E extends Exception> Transaction handle(Inbox.Delivery delivery, Message message, Handler<E> handler, Hold hold)
            throws E, StorageException {
        while (true) {
            try {
                if (!inbox.provideFile(delivery)) {
                    return null;
                }
            } catch (StorageException e) {
                if (!hold.awaitStorage(e)) {
                    return null;
                }
                continue;
            }

            GuardedTransaction guarded = new GuardedTransaction(database);
            Transaction transaction = new Transaction(outbox, guarded, true);
            try {
                guarded.<E>run(passed -> this.<E>call(handler, message, passed, hold), transaction, message.uid());
            } catch (Throwable failure) {
                if (failure instanceof TransactionMisuse || StorageFailures.concernsDatabase(failure) || !guarded.hasCalledWork()) {
                    // Any other message would have failed too, so this does not count.
                    hold.excuse();
                } else {
                    marker.begin(message.uid());
                }
                if (!StorageFailures.isTemporary(failure)) {
                    throw failure;
                }
                // The failure may have come after the commit.
                State state = hold.awaitStorage(failure) ? state(message, hold) : State.WITHDRAWN;
                if (state == State.NEW) {
                    continue;
                }
                return state == State.HANDLED ? transaction : null;
            }

            int seconds = transaction.retrySeconds();
            if (seconds == 0) {
                return transaction;
            }
            if (!hold.awaitRetry(seconds)) {
                return null;
            }
        }
    }

    /** Calls the handler. If it gives up after its storage was full or busy, that failure is thrown instead. */
    private <E extends Exception> void call(Handler<E> handler, Message message, Transaction transaction, Hold hold)
            throws E, StorageException {
        marker.begin(message.uid());
        TemporaryFailures caught = TemporaryFailures.watch();
        try {
            try {
                handler.handle(message, transaction);
            } catch (Exception failure) {
                if (!(failure instanceof TransactionMisuse || failure instanceof InterruptedException)) {
                    caught.rethrow();
                }
                throw failure;
            }
            String refusal = transaction.refusal();
            if (refusal != null) {
                caught.rethrow();
            }
            if (refusal != null && refusal.startsWith("/reject")) {
                caught.rethrowOfOtherConnection();
            }
        } catch (Exception failure) {
            if (!(failure instanceof TransactionMisuse) && !caught.hasSharedCacheLock()) {
                hold.checkHandlerFailure(failure);
            }
            throw failure;
        } finally {
            caught.close();
            // A restart while the commit waits for another connection is not the message's fault.
            marker.end();
        }
    }

    /** Looks a message up in the database, and holds it while that is busy. */
    private State state(Message message, Hold hold) throws StorageException {
        while (true) {
            try {
                return database.isHandledWithoutRetry(message.uid()) ? State.HANDLED : State.NEW;
            } catch (StorageException | RuntimeException e) {
                if (!StorageFailures.isTemporary(e)) {
                    throw e;
                }
                if (!hold.awaitStorage(e)) {
                    return State.WITHDRAWN;
                }
            }
        }
    }

    /** Makes an exception or crash count towards the delivery limit, before the message is sent again. */
    private void reportFailedAttempt() throws IOException, DeviceException {
        String uid = marker.unfinished();
        if (uid.isEmpty()) {
            return;
        }
        boolean isHandled = database.isHandled(uid);
        link.probe();
        // A repeated report would count twice.
        marker.end();
        if (!isHandled) {
            link.report("/messages/" + Syntax.encode(uid) + "/failed", link.preferences, Link.NO_BODY);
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
