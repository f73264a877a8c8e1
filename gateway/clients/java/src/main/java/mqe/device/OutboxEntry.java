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
    private final long id;
    private final byte[] body;
    private final String refusal;

    /** Reads a row of {@link Outbox#COLUMNS}. */
    OutboxEntry(Object[] row) {
        id = Database.number(row[0]);
        isResult = Database.number(row[1]) != 0;
        target = (String) row[2];
        headers = Syntax.decodePairs((String) row[3]);
        body = row[4] == null ? new byte[0] : (byte[]) row[4];
        sequence = Database.number(row[5]);
        refusal = (String) row[6];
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
