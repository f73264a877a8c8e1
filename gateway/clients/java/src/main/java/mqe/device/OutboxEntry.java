package mqe.device;

import java.util.Map;

/** A put or result that is waiting to be sent, or that the gateway has refused for good. */
public final class OutboxEntry {
    /** The queue of a put, or the MsgId of a result. */
    final String target;
    final boolean isResult;
    final Map<String, String> headers;
    /** The put's number, or 0 before its first attempt. */
    final long sequence;
    /** Not to be changed. */
    final byte[] body;
    private final long id;
    private final String refusal;

    /** Reads a row of {@link Outbox#COLUMNS}. */
    OutboxEntry(Object[] row, byte[] body) {
        id = Database.number(row[0]);
        isResult = Database.number(row[1]) != 0;
        target = (String) row[2];
        headers = Syntax.decodePairs((String) row[3]);
        sequence = Database.number(row[4]);
        refusal = (String) row[5];
        this.body = body;
    }

    /**
     * Returns the id of the entry.
     *
     * @return a number that increases in the order of sending
     */
    public long id() {
        return id;
    }

    /**
     * Returns the destination.
     *
     * @return the queue, or null for a result
     */
    public String queue() {
        return isResult ? null : target;
    }

    /**
     * Returns the data.
     *
     * @return a copy of the bytes
     */
    public byte[] body() {
        return body.clone();
    }

    /**
     * Returns the properties.
     *
     * @return a copy of the properties
     */
    public Map<String, String> properties() {
        return Syntax.decodePairs(headers.get("Mq-Properties"));
    }

    /**
     * Returns why the gateway refused the entry.
     *
     * @return the HTTP status and the gateway's error, or null if the entry is pending
     */
    public String refusal() {
        return refusal;
    }
}
