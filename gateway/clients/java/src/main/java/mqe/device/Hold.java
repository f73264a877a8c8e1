package mqe.device;

import java.util.concurrent.TimeUnit;

/**
 * The waits between the attempts at one message. The device keeps the message, because each fetch counts towards the delivery limit.
 *
 * <p>A wait returns false if the gateway has meanwhile removed the message or made it a dead letter.
 */
final class Hold {
    /** The attempts in a row after which a handler is taken to wait for the device's own lock. */
    private static final int BUSY_HANDLERS_MAX = 7;

    private final Link link;
    private final String uid;
    private final Runnable beforeWaiting;
    private boolean isExcused;
    private long failures;
    private int busyHandlers;

    Hold(Link link, String uid, Runnable beforeWaiting) {
        this.link = link;
        this.uid = uid;
        this.beforeWaiting = beforeWaiting;
    }

    /** Backs off after a failure of the device's storage. */
    boolean awaitStorage(Throwable cause) {
        excuse();
        beforeWaiting.run();
        link.awaitStorage(cause, ++failures);
        return isStillDue();
    }

    /** Throws if no retry can help. A handler runs under the device's write lock, so only another connection can be busy there. */
    void checkHandlerFailure(Exception failure) {
        if (StorageFailures.isBusy(failure) && StorageFailures.hasOpenStatement(failure)) {
            throw TransactionMisuse.openStatement(failure);
        }
        busyHandlers = StorageFailures.isBusy(failure) ? busyHandlers + 1 : 0;
        if (busyHandlers == BUSY_HANDLERS_MAX) {
            throw TransactionMisuse.secondConnection(failure);
        }
    }

    /** Waits for the delay that the handler has requested. */
    boolean awaitRetry(int seconds) {
        excuse();
        beforeWaiting.run();
        failures = 0;
        busyHandlers = 0;
        link.pause("the handler retries " + uid + " after " + seconds + " s", TimeUnit.SECONDS.toMillis(seconds));
        return isStillDue();
    }

    /**
     * Keeps an older gateway from counting this delivery as failed when its connection closes, by a request on that connection.
     * HttpURLConnection cannot reset or choose a connection, but reuses the one that became idle last.
     */
    void excuse() {
        if (!isExcused) {
            isExcused = true;
            link.isGone(bodyPath());
        }
    }

    private boolean isStillDue() {
        boolean isGone = link.isGone(bodyPath());
        if (link.isClosed()) {
            throw new Link.Stopped();
        }
        return !isGone;
    }

    private String bodyPath() {
        return "/messages/" + Syntax.encode(uid) + "/body";
    }
}
