package mqe.device;

import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.Map;

/** The table of puts and results that the gateway has not accepted. */
final class Outbox {
    static final String COLUMNS = "id, is_result, target, headers, body, sequence, refusal";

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

    /** Returns the entry to send next, or null. */
    OutboxEntry first() throws StorageException {
        List<OutboxEntry> entries = pending(1);
        return entries.isEmpty() ? null : entries.get(0);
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

    /** Gives a put its number just before the first attempt, so that a put without one is known never to have been sent. */
    long assignSequence(OutboxEntry entry) throws StorageException {
        return database.write(() -> {
            long sequence = Database.number(database.state("sequence")) + 1;
            storage.execute("UPDATE mqe_state SET sequence = ?", sequence);
            storage.execute("UPDATE mqe_outbox SET sequence = ? WHERE id = ?", sequence, entry.id());
            return sequence;
        });
    }

    void markRefused(OutboxEntry entry, String refusal) throws StorageException {
        database.write(() -> {
            storage.execute("UPDATE mqe_outbox SET refusal = ? WHERE id = ?", refusal, entry.id());
            return null;
        });
    }

    void markSent(OutboxEntry entry) throws StorageException {
        database.write(() -> {
            storage.execute("DELETE FROM mqe_outbox WHERE id = ?", entry.id());
            return null;
        });
    }

    private void add(long isResult, String target, Map<String, String> headers, byte[] body) throws StorageException {
        storage.execute("INSERT INTO mqe_outbox (is_result, target, headers, body) VALUES (?, ?, ?, ?)",
                isResult, target, Syntax.encodePairs(headers), body);
    }

    private List<OutboxEntry> select(String condition, int limit) throws StorageException {
        Syntax.range("the limit", limit, 1, Integer.MAX_VALUE);
        String sql = "SELECT " + COLUMNS + " FROM mqe_outbox WHERE " + condition + " ORDER BY id LIMIT " + limit;
        List<OutboxEntry> entries = new ArrayList<>();
        for (Object[] row : database.read(() -> storage.query(sql))) {
            entries.add(new OutboxEntry(row));
        }
        return entries;
    }
}
