package mqe.device;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;

/** The table of puts and results that the gateway has not accepted. */
final class Outbox {
    static final String COLUMNS = "id, is_result, target, headers, sequence, refusal";

    /** A row must fit Android's cursor window, which is usually 2 MB. */
    private static final int SLICE_BYTES = 1024 * 1024;

    private final Database database;
    private final Storage storage;

    Outbox(Database database) {
        this.database = database;
        storage = database.storage;
    }

    /** Adds a put within the caller's transaction. */
    void addPut(String queue, Map<String, String> headers, byte[] body) throws StorageException {
        add(0, queue, headers, body);
    }

    /** Adds a result within the caller's transaction. */
    void addResult(String messageId, String result) throws StorageException {
        add(1, messageId, Collections.singletonMap("Content-Type", "text/plain; charset=utf-8"), result.getBytes(StandardCharsets.UTF_8));
    }

    /** Returns the sizes of the entries to send next. */
    List<Long> pendingSizes(int limit) throws StorageException {
        String sql = "SELECT LENGTH(target) + LENGTH(headers) + COALESCE(LENGTH(body), 0) FROM mqe_outbox"
                + " WHERE refusal IS NULL ORDER BY id LIMIT " + limit;
        List<Long> sizes = new ArrayList<>();
        for (Object[] row : database.read(() -> storage.query(sql))) {
            sizes.add(Database.number(row[0]));
        }
        return sizes;
    }

    List<OutboxEntry> pending(int limit) throws StorageException {
        return select("refusal IS NULL", limit);
    }

    List<OutboxEntry> refused(int limit) throws StorageException {
        return select("refusal IS NOT NULL", limit);
    }

    void removeRefused(OutboxEntry entry) throws StorageException {
        database.write(() -> {
            storage.execute("DELETE FROM mqe_outbox WHERE id = ? AND refusal IS NOT NULL", entry.id());
            return null;
        });
    }

    /** Moves a refused entry to the end. The new id makes a checkpoint due, and the put gets a new number. */
    void resend(OutboxEntry entry) throws StorageException {
        database.write(() -> {
            storage.execute("INSERT INTO mqe_outbox (is_result, target, headers, body)"
                    + " SELECT is_result, target, headers, body FROM mqe_outbox WHERE id = ? AND refusal IS NOT NULL", entry.id());
            storage.execute("DELETE FROM mqe_outbox WHERE id = ? AND refusal IS NOT NULL", entry.id());
            return null;
        });
    }

    /**
     * Gives puts their numbers just before the first attempt, so that a put without one is known never to have been sent.
     * Returns the numbers of the entries that can be sent together, with 0 for a result.
     */
    List<Long> assignSequences(List<OutboxEntry> entries) throws StorageException {
        return database.write(() -> {
            List<Long> sequences = new ArrayList<>();
            long last = Database.number(database.state("sequence"));
            long lowest = Long.MAX_VALUE;
            for (OutboxEntry entry : entries) {
                long sequence = entry.isResult || entry.sequence != 0 ? entry.sequence : last + 1;
                // A put that was set aside leaves a gap.
                if (sequence - lowest >= Pace.PUTS_MAX) {
                    break;
                }
                if (sequence != entry.sequence) {
                    last = sequence;
                    storage.execute("UPDATE mqe_state SET sequence = ?", sequence);
                    storage.execute("UPDATE mqe_outbox SET sequence = ? WHERE id = ?", sequence, entry.id());
                }
                lowest = entry.isResult ? lowest : Math.min(lowest, sequence);
                sequences.add(sequence);
            }
            return sequences;
        });
    }

    void markRefused(OutboxEntry entry, String refusal) throws StorageException {
        database.write(() -> {
            storage.execute("UPDATE mqe_outbox SET refusal = ? WHERE id = ? AND refusal IS NULL", refusal, entry.id());
            return null;
        });
    }

    void markSent(List<OutboxEntry> entries) throws StorageException {
        if (entries.isEmpty()) {
            return;
        }
        database.write(() -> {
            for (OutboxEntry entry : entries) {
                storage.execute("DELETE FROM mqe_outbox WHERE id = ?", entry.id());
            }
            return null;
        });
    }

    private void add(long isResult, String target, Map<String, String> headers, byte[] body) throws StorageException {
        storage.execute("INSERT INTO mqe_outbox (is_result, target, headers, body) VALUES (?, ?, ?, ?)",
                isResult, target, Syntax.encodePairs(headers), body);
    }

    private List<OutboxEntry> select(String condition, int limit) throws StorageException {
        Syntax.range("the limit", limit, 1, Integer.MAX_VALUE);
        String sql = "SELECT " + COLUMNS + ", COALESCE(LENGTH(body), 0) FROM mqe_outbox WHERE " + condition + " ORDER BY id LIMIT " + limit;
        return database.read(() -> {
            List<OutboxEntry> entries = new ArrayList<>();
            for (Object[] row : storage.query(sql)) {
                entries.add(new OutboxEntry(row, body(Database.number(row[0]), (int) Database.number(row[row.length - 1]))));
            }
            return entries;
        });
    }

    private byte[] body(long id, int length) throws StorageException {
        if (length == 0) {
            return Link.NO_BODY;
        }
        // SQLite loads the whole body for each slice, so avoid slices where rows have no limit.
        if (length <= SLICE_BYTES || storage instanceof JdbcStorage) {
            return blob("body", id);
        }
        byte[] body = new byte[length];
        for (int offset = 0; offset < length; offset += SLICE_BYTES) {
            byte[] slice = blob("SUBSTR(body, " + (offset + 1) + ", " + SLICE_BYTES + ")", id);
            System.arraycopy(slice, 0, body, offset, slice.length);
        }
        return body;
    }

    private byte[] blob(String expression, long id) throws StorageException {
        return (byte[]) storage.query("SELECT " + expression + " FROM mqe_outbox WHERE id = " + id).get(0)[0];
    }
}
