package mqe.device;

import java.sql.Connection;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.Properties;
import java.util.UUID;
import org.sqlite.JDBC;

/**
 * Makes every COMMIT on a connection of org.xerial:sqlite-jdbc fail until {@link #release}. The driver has no hook that can do so.
 *
 * <p>An empty database in memory is attached to the connection, so BEGIN IMMEDIATE includes it. A second connection reads that
 * database, and COMMIT then finds it locked.
 */
final class CommitBlocker {
    private static final String PREFIX = "mqe_blocker_";
    /** The first tested version of SQLite in which a reader blocks a commit to memory. */
    private static final int MINOR_VERSION_MIN = 42;

    private final JdbcStorage storage;
    private final String name;
    private Connection reader;

    private CommitBlocker(JdbcStorage storage, String name) {
        this.storage = storage;
        this.name = name;
    }

    /** Returns null if SQLite is too old or allows no further database. It stays attached, because DETACH aborts open queries. */
    static CommitBlocker attach(JdbcStorage storage) throws StorageException {
        String version = (String) storage.query("SELECT sqlite_version()").get(0)[0];
        if (Integer.parseInt(version.split("\\.")[1]) < MINOR_VERSION_MIN) {
            return null;
        }
        for (Object[] database : storage.query("PRAGMA database_list")) {
            if (((String) database[1]).startsWith(PREFIX)) {
                return new CommitBlocker(storage, (String) database[1]);
            }
        }
        CommitBlocker blocker = new CommitBlocker(storage, PREFIX + UUID.randomUUID().toString().replace("-", ""));
        try {
            // Without the empty key, an encrypted database would pass its own on.
            storage.execute("ATTACH '" + blocker.uri() + "' AS " + blocker.name + " KEY ''");
        } catch (StorageException e) {
            if (StorageFailures.concernsDatabase(e)) {
                throw e;
            }
            return null;
        }
        return blocker;
    }

    /** Call this before the transaction begins. */
    void block() throws SQLException {
        // The application's locking_mode = EXCLUSIVE would keep the reader out. Only an access releases that lock.
        storage.run("PRAGMA " + name + ".locking_mode = NORMAL");
        storage.run("PRAGMA " + name + ".user_version");
        reader = JDBC.createConnection("jdbc:sqlite:" + uri(), new Properties());
        try (Statement statement = reader.createStatement()) {
            statement.execute("BEGIN");
            statement.execute("PRAGMA user_version");
        }
    }

    void release() throws SQLException {
        Connection open = reader;
        reader = null;
        if (open != null) {
            open.close();
        }
    }

    private String uri() {
        return "file:/" + name + "?vfs=memdb&cache=private";
    }
}
