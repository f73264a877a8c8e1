package mqe.device;

import java.util.LinkedHashMap;
import java.util.Map;

/**
 * Adds to the outbox within the application's database transaction, and works offline.
 * It is valid only during the call that received it, and on that thread.
 */
public final class Transaction {
    /** The gateway keeps only the first 200 bytes of a failure's text. */
    private static final int FAILURE_CHARACTERS_MAX = 200;

    private final Outbox outbox;
    private final GuardedTransaction guarded;
    private final boolean hasMessage;
    private volatile Thread owner = Thread.currentThread();
    private String refusal;
    private int retrySeconds;

    Transaction(Outbox outbox, GuardedTransaction guarded, boolean hasMessage) {
        this.outbox = outbox;
        this.guarded = guarded;
        this.hasMessage = hasMessage;
    }

    /**
     * Sends a message.
     *
     * @param queue {@code QUEUE} or {@code QUEUE@QMGR}
     * @param message the message
     * @throws StorageException if the database fails
     */
    public void send(String queue, OutgoingMessage message) throws StorageException {
        requireWritable();
        outbox.addPut(Syntax.queue(queue), message.headers, message.body);
    }

    /**
     * Sends a reply to a request's reply-to queue, with its correlation id.
     *
     * @param request a message that has a {@link Message#replyTo}
     * @param reply the reply
     * @throws StorageException if the database fails
     */
    public void reply(Message request, OutgoingMessage reply) throws StorageException {
        requireWritable();
        if (request.replyTo() == null) {
            throw new IllegalArgumentException("the message has no reply-to queue; check Message.replyTo() first");
        }
        Map<String, String> headers = new LinkedHashMap<>(reply.headers);
        if (request.correlationId() != null) {
            headers.put("Mq-Correlation-Id", request.correlationId());
        }
        // The address is not validated: one that the sender got wrong must end as a refused put, not stop the device.
        outbox.addPut(request.replyTo(), headers, reply.body);
    }

    /**
     * Reports the result "applied", which is final.
     *
     * @param message a message for which {@link Message#wantsResult} is true
     * @throws StorageException if the database fails
     */
    public void reportApplied(Message message) throws StorageException {
        report(message, "applied");
    }

    /**
     * Reports the result "failed".
     *
     * @param message a message for which {@link Message#wantsResult} is true
     * @param text the reason, of which the gateway keeps 200 bytes
     * @throws StorageException if the database fails
     */
    public void reportFailed(Message message, String text) throws StorageException {
        report(message, "failed: " + text.substring(0, Math.min(text.length(), FAILURE_CHARACTERS_MAX)));
    }

    /**
     * Rolls back when the handler returns, and makes its message a dead letter.
     *
     * @param reason the reason code for the dead-letter header, from 1 to 65,535
     */
    public void reject(int reason) {
        refuse("/reject?reason=" + Syntax.range("the reason", reason, 1, 65_535));
    }

    /**
     * Rolls back when the handler returns, and returns its message to the queue. The gateway limits the number of releases.
     *
     * @param delaySeconds the time for which later messages go first, or 0 to keep the order
     */
    public void release(int delaySeconds) {
        Syntax.range("the delay", delaySeconds, 0, Integer.MAX_VALUE);
        refuse(delaySeconds == 0 ? "/release" : "/release?delay=" + delaySeconds);
    }

    /**
     * Rolls back when the handler returns, and calls it again with the same message. Later messages wait, and the outbox is still sent.
     * The device holds the message meanwhile, so this does not count towards the gateway's delivery limit. It drops the message
     * if the gateway has removed it or made it a dead letter, as it does after {@code in_doubt_seconds_max}.
     *
     * @param seconds the time until the next call, at least 1
     */
    public void retryAfter(int seconds) {
        Syntax.range("the delay", seconds, 1, Integer.MAX_VALUE);
        refuse(null);
        retrySeconds = seconds;
    }

    /** Returns the delay that {@link #retryAfter} requested, or 0. */
    int retrySeconds() {
        return retrySeconds;
    }

    boolean isDeclined() {
        return refusal != null || retrySeconds > 0;
    }

    /** Returns the end of the URL that rejects or releases the message, or null to confirm it. */
    String refusal() {
        return refusal;
    }

    void close() {
        owner = null;
    }

    private void report(Message message, String result) throws StorageException {
        requireWritable();
        if (!message.wantsResult()) {
            throw new IllegalArgumentException("the message asks for no result; check Message.wantsResult() first");
        }
        outbox.addResult(message.messageId(), result);
    }

    private void refuse(String action) {
        requireOpen();
        if (!hasMessage) {
            throw new IllegalStateException("only a handler's transaction has a message to reject, release or retry");
        }
        refusal = action;
        retrySeconds = 0;
    }

    private void requireWritable() throws StorageException {
        requireOpen();
        guarded.requireOpen();
    }

    private void requireOpen() {
        if (owner != Thread.currentThread()) {
            throw new IllegalStateException("the transaction has ended, or belongs to another thread");
        }
    }
}
