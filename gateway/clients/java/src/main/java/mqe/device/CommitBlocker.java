package mqe.device;

import java.io.File;
import java.io.IOException;
import java.sql.Connection;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.sql.Statement;
import java.util.List;
import java.util.Map;
import java.util.Properties;
import java.util.UUID;
import java.util.concurrent.ConcurrentHashMap;
import java.util.logging.Level;
import org.sqlite.JDBC;

/**
 * Makes every COMMIT on a JDBC connection fail until {@link #release}. No driver has a hook that can do so.
 *
 * <p>An empty database is attached to the connection, so BEGIN IMMEDIATE includes it. A second connection reads that database, and
 * COMMIT then finds it locked. The database is in memory if SQLite can lock one there, and otherwise in a temporary file.
 *
 * <p>COMMIT first waits in the application's BusyHandler, if there is one, and the driver cannot end that wait. A file shows a waiting
 * COMMIT to other connections, so a thread can log the misuse.
 */
final class CommitBlocker {
    private static final String PREFIX = "mqe_blocker_";
    private static final String SUFFIX = ".db";
    /** The first tested version of SQLite in which a reader blocks a commit to memory. */
    private static final int MINOR_VERSION_MIN = 42;
    private static final long WATCH_INTERVAL_MS = 1_000;
    /** The connection to which each temporary file is attached. */
    private static final Map<File, JdbcStorage> FILES = new ConcurrentHashMap<>();

    private final JdbcStorage storage;
    /** Null if the driver has none. */
    private final DriverHooks hooks;
    private final String name;
    private final boolean mayWaitForEver;
    /** Null if the database is in memory. */
    private File file;
    private Connection reader;
    private Thread watcher;

    private CommitBlocker(JdbcStorage storage, DriverHooks hooks, String name, boolean mayWaitForEver) {
        this.storage = storage;
        this.hooks = hooks;
        this.name = name;
        this.mayWaitForEver = mayWaitForEver;
    }

    /** Returns null if the driver allows no further database. It stays attached, because DETACH aborts open queries. */
    static CommitBlocker attach(JdbcStorage storage, DriverHooks hooks) throws StorageException {
        // A BusyHandler replaces the timeout.
        boolean mayWaitForEver = ((Number) storage.query("PRAGMA busy_timeout").get(0)[0]).longValue() == 0;
        List<Object[]> databases = storage.query("PRAGMA database_list");
        for (Object[] database : databases) {
            CommitBlocker earlier = new CommitBlocker(storage, hooks, (String) database[1], mayWaitForEver);
            String path = String.valueOf(database[2]);
            earlier.file = path.endsWith(SUFFIX) ? new File(path) : null;
            if (earlier.name.startsWith(PREFIX) && (earlier.file == null ? !mayWaitForEver : earlier.refreshFile())) {
                return earlier;
            }
        }

        CommitBlocker blocker = new CommitBlocker(storage, hooks, PREFIX + UUID.randomUUID().toString().replace("-", ""), mayWaitForEver);
        String version = (String) storage.query("SELECT sqlite_version()").get(0)[0];
        try {
            if (hooks == null || mayWaitForEver || Integer.parseInt(version.split("\\.")[1]) < MINOR_VERSION_MIN) {
                blocker.createFile(String.valueOf(databases.get(0)[2]));
            }
            if (hooks != null) {
                hooks.allowAnotherDatabase();
            }
            // Without the empty key, an encrypted database would pass its own on.
            storage.run("ATTACH ? AS " + blocker.name + " KEY ''", blocker.location());
            if (blocker.file != null) {
                blocker.file.deleteOnExit();
                deleteFilesOfClosedConnections();
                FILES.put(blocker.file, storage);
                blocker.refreshFile();
            }
            return blocker;
        } catch (IOException | SQLException e) {
            delete(blocker.file);
            if (e instanceof SQLException && StorageFailures.concernsDatabase(e)) {
                throw new StorageException("the database failed: " + e.getMessage(), e);
            }
            Link.LOG.log(Level.FINE, "cannot attach the database that blocks commits", e);
            return null;
        }
    }

    /** Call this before the transaction begins. */
    void block() throws SQLException {
        // The application's locking_mode = EXCLUSIVE would keep the reader out. Only an access releases that lock.
        storage.run("PRAGMA " + name + ".locking_mode = NORMAL");
        storage.run("PRAGMA " + name + ".user_version");
        reader = connect();
        try (Statement statement = reader.createStatement()) {
            statement.execute("BEGIN");
            statement.execute("PRAGMA user_version");
        }
        if (mayWaitForEver) {
            watcher = new Thread(this::watch, "mqe-commit-watch");
            watcher.setDaemon(true);
            watcher.start();
        }
    }

    /** Returns whether a busy error can be that of a COMMIT, which keeps further readers out of the file until its transaction ends. */
    boolean explainsBusyError() {
        if (file == null) {
            return true;
        }
        try (Connection connection = connect(); Statement statement = connection.createStatement()) {
            statement.execute("PRAGMA busy_timeout = 0");
            statement.execute("PRAGMA user_version");
            return false;
        } catch (SQLException e) {
            return true;
        }
    }

    synchronized void release() throws SQLException {
        if (watcher != null) {
            watcher.interrupt();
        }
        Connection open = reader;
        reader = null;
        if (open != null) {
            open.close();
        }
    }

    private void watch() {
        try {
            do {
                Thread.sleep(WATCH_INTERVAL_MS);
            } while (!hasWaitingCommit());
            Link.LOG.log(Level.SEVERE, "SQL COMMIT waits until the connection's BusyHandler gives up", TransactionMisuse.control(null));
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
    }

    /** Excludes {@link #release}, because this read would block the device's own commit. */
    private synchronized boolean hasWaitingCommit() {
        return reader != null && explainsBusyError();
    }

    /** Writes the first page now, because a later commit must not fail in this file after it has succeeded in the main one. */
    private void createFile(String mainPath) throws IOException {
        try {
            file = File.createTempFile(PREFIX, SUFFIX);
        } catch (IOException e) {
            file = File.createTempFile(PREFIX, SUFFIX, new File(mainPath).getAbsoluteFile().getParentFile());
        }
        try (Connection connection = connect(); Statement statement = connection.createStatement()) {
            statement.execute("PRAGMA user_version = 1");
        } catch (SQLException e) {
            throw new IOException("cannot write " + file, e);
        }
    }

    /** Keeps the system from cleaning the file up, and returns whether it can still block. */
    private boolean refreshFile() {
        try {
            // The application's journal_mode applies to all its databases, and with WAL a reader blocks nothing.
            storage.run("PRAGMA " + name + ".journal_mode = MEMORY");
        } catch (SQLException e) {
            Link.LOG.log(Level.FINE, "an open query keeps the database that blocks commits in WAL mode", e);
            return false;
        }
        return file.setLastModified(System.currentTimeMillis());
    }

    private static void deleteFilesOfClosedConnections() throws SQLException {
        for (Map.Entry<File, JdbcStorage> entry : FILES.entrySet()) {
            if (entry.getValue().isClosed()) {
                FILES.remove(entry.getKey());
                delete(entry.getKey());
            }
        }
    }

    private static void delete(File file) {
        if (file != null && !file.delete()) {
            Link.LOG.log(Level.FINE, "cannot delete {0}", file);
        }
    }

    private Connection connect() throws SQLException {
        String url = "jdbc:sqlite:" + location();
        // A container may have registered the driver with another class loader.
        return hooks == null ? DriverManager.getConnection(url) : JDBC.createConnection(url, new Properties());
    }

    private String location() {
        return file == null ? "file:/" + name + "?vfs=memdb&cache=private" : file.getPath();
    }
}
