package mqe.device;

import java.util.List;
import java.util.concurrent.locks.ReentrantLock;

/** Creates the library's tables, and runs one transaction at a time. */
final class Database {
    private static final long FORMAT = 1;
    /** The last uid is not enough: after "devices reset", other messages can overtake an unconfirmed one. */
    private static final long UIDS_KEPT = 1_000;
    private static final String[] SCHEMA = {
        "CREATE TABLE IF NOT EXISTS mqe_state (format INTEGER NOT NULL, device TEXT NOT NULL, incarnation INTEGER NOT NULL DEFAULT 0,"
            + " sequence INTEGER NOT NULL DEFAULT 0, last_reserved INTEGER NOT NULL DEFAULT 0, restore_evidence TEXT)",
        "CREATE TABLE IF NOT EXISTS mqe_reservations (id INTEGER PRIMARY KEY, asked_ms INTEGER NOT NULL)",
        "CREATE TABLE IF NOT EXISTS mqe_handled (id INTEGER PRIMARY KEY, uid TEXT NOT NULL UNIQUE)",
        "CREATE TABLE IF NOT EXISTS mqe_outbox (id INTEGER PRIMARY KEY AUTOINCREMENT, is_result INTEGER NOT NULL, target TEXT NOT NULL,"
            + " headers TEXT NOT NULL, sequence INTEGER NOT NULL DEFAULT 0, refusal TEXT, body BLOB)",
        "CREATE INDEX IF NOT EXISTS mqe_outbox_refusal ON mqe_outbox (refusal)",
        "CREATE TABLE IF NOT EXISTS mqe_transactions (id INTEGER PRIMARY KEY, token TEXT NOT NULL)",
        "CREATE TABLE IF NOT EXISTS mqe_accepted_restores (id INTEGER PRIMARY KEY)",
    };

    final Storage storage;
    // Fair, so that a stream of messages cannot starve the sender or the application's threads.
    private final ReentrantLock lock = new ReentrantLock(true);
    /** Set on the threads of run and flush, which wait for a full or busy database. The application's threads get the error. */
    private final ThreadLocal<Link> retryingLink = new ThreadLocal<>();

    /** The statements of a transaction or a read. */
    interface Body<T, E extends Exception> {
        T run() throws E, StorageException;
    }

    Database(Storage storage, String deviceId) throws StorageException {
        this.storage = storage;
        write(() -> {
            for (String statement : SCHEMA) {
                storage.execute(statement);
            }
            if (storage.query("SELECT 1 FROM mqe_state").isEmpty()) {
                storage.execute("INSERT INTO mqe_state (format, device) VALUES (?, ?)", FORMAT, deviceId);
            }
            if (number(state("format")) != FORMAT) {
                throw new StorageException("a newer version of mqe-device wrote this database; upgrade the library", null);
            }
            if (!deviceId.equals(state("device"))) {
                throw new StorageException("the database belongs to " + state("device") + "; give " + deviceId + " its own", null);
            }
            return null;
        });
    }

    static long number(Object column) {
        return ((Number) column).longValue();
    }

    /** Returns the highest id in a table, or 0 if it is empty. */
    long lastId(String table) throws StorageException {
        return read(() -> number(storage.query("SELECT COALESCE(MAX(id), 0) FROM " + table).get(0)[0]));
    }

    /** Returns a column of the single row in mqe_state. */
    Object state(String column) throws StorageException {
        return read(() -> storage.query("SELECT " + column + " FROM mqe_state").get(0)[0]);
    }

    boolean isHandled(String uid) throws StorageException {
        return retrying(() -> isHandledWithoutRetry(uid));
    }

    boolean isHandledWithoutRetry(String uid) throws StorageException {
        return !locked(() -> storage.query("SELECT 1 FROM mqe_handled WHERE uid = ?", uid)).isEmpty();
    }

    /** Stores a uid within the caller's transaction. */
    void markHandled(String uid) throws StorageException {
        storage.execute("INSERT INTO mqe_handled (uid) VALUES (?)", uid);
        storage.execute("DELETE FROM mqe_handled WHERE id <= (SELECT MAX(id) FROM mqe_handled) - ?", UIDS_KEPT);
    }

    /** Returns the uid that was stored last, or null. */
    String lastHandled() throws StorageException {
        List<Object[]> rows = read(() -> storage.query("SELECT uid FROM mqe_handled ORDER BY id DESC LIMIT 1"));
        return rows.isEmpty() ? null : (String) rows.get(0)[0];
    }

    /** Returns the path of the database, which is null or empty for one in memory. */
    String file() throws StorageException {
        return (String) read(() -> storage.query("PRAGMA database_list")).get(0)[2];
    }

    /** Makes this thread's reads and writes retry with a link's back-off until the link is closed, or not at all if it is null. */
    void retryWith(Link link) {
        if (link == null) {
            retryingLink.remove();
        } else {
            retryingLink.set(link);
        }
    }

    <T> T read(Body<T, RuntimeException> body) throws StorageException {
        return retrying(() -> locked(body));
    }

    /** Runs the library's own statements in a transaction. They may be repeated. */
    <T> T write(Body<T, RuntimeException> body) throws StorageException {
        return retrying(() -> exclusively(() -> {
            storage.begin();
            try {
                T result = body.run();
                storage.commit();
                return result;
            } catch (Throwable failure) {
                rollBackAfter(failure);
                throw failure;
            }
        }));
    }

    /** Runs a body that begins and ends a transaction. */
    <T, E extends Exception> T exclusively(Body<T, E> body) throws E, StorageException {
        if (lock.isHeldByCurrentThread()) {
            throw new IllegalStateException("transactions cannot be nested; use the Transaction that was passed in");
        }
        return locked(body);
    }

    void rollBackAfter(Throwable failure) {
        try {
            storage.rollback();
        } catch (StorageException | RuntimeException e) {
            // SQLite has already rolled back after some errors, such as a full disk.
            failure.addSuppressed(e);
        }
    }

    private <T, E extends Exception> T locked(Body<T, E> body) throws E, StorageException {
        lock.lock();
        try {
            return body.run();
        } finally {
            lock.unlock();
        }
    }

    private <T> T retrying(Body<T, RuntimeException> body) throws StorageException {
        Link link = retryingLink.get();
        // Within a transaction, only the whole can be repeated.
        if (link == null || lock.isHeldByCurrentThread()) {
            return body.run();
        }
        for (long failures = 0; ; failures++) {
            try {
                T result = body.run();
                if (failures > 0) {
                    link.clearLocalTrouble();
                }
                return result;
            } catch (StorageException | RuntimeException e) {
                if (!StorageFailures.isTemporary(e)) {
                    throw e;
                }
                link.awaitStorage(e, failures + 1);
            }
        }
    }
}
