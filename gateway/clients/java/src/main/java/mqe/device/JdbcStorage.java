package mqe.device;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;
import java.util.logging.Level;

/**
 * Storage on a JDBC connection to SQLite. While the device runs, use the connection only in a {@link Handler} or in
 * {@link Device#transaction}, because any other statement could become part of the device's current transaction.
 */
public final class JdbcStorage implements Storage {
    private final Connection connection;
    /** Set while the application's code runs in a transaction of the device. */
    private final ThreadLocal<JdbcGuard> activeGuard = new ThreadLocal<>();
    private DriverHooks hooks;
    private boolean hasWarned;

    /**
     * Wraps a connection, and makes its commits durable.
     *
     * @param connection a connection in auto-commit mode, which the application closes
     * @throws StorageException if the database fails, or does not allow {@code PRAGMA synchronous = FULL}
     */
    public JdbcStorage(Connection connection) throws StorageException {
        this.connection = connection;
        Durability.raise(this, () -> Durability.level(this));
        try {
            hooks = DriverHooks.install(connection);
        } catch (SQLException | LinkageError e) {
            Link.LOG.log(Level.FINE, "the JDBC driver has no hooks for transactions", e);
        }
    }

    @Override
    public void begin() throws StorageException {
        // JDBC's own transactions take the write lock late, and then fail without waiting if another connection has it.
        execute("BEGIN IMMEDIATE");
    }

    @Override
    public void commit() throws StorageException {
        execute("COMMIT");
    }

    @Override
    public void rollback() throws StorageException {
        execute("ROLLBACK");
    }

    @Override
    public void execute(String sql, Object... arguments) throws StorageException {
        check(sql);
        try {
            run(sql, arguments);
        } catch (SQLException e) {
            throw failure(sql, e);
        }
    }

    @Override
    public List<Object[]> query(String sql, String... arguments) throws StorageException {
        check(sql);
        try (PreparedStatement statement = connection.prepareStatement(sql)) {
            bind(statement, arguments);
            try (ResultSet results = statement.executeQuery()) {
                List<Object[]> rows = new ArrayList<>();
                while (results.next()) {
                    Object[] row = new Object[results.getMetaData().getColumnCount()];
                    for (int i = 0; i < row.length; i++) {
                        row[i] = results.getObject(i + 1);
                    }
                    rows.add(row);
                }
                return rows;
            }
        } catch (SQLException e) {
            throw failure(sql, e);
        }
    }

    JdbcGuard newGuard() throws StorageException {
        CommitBlocker blocker = CommitBlocker.attach(this, hooks);
        if ((blocker == null || hooks == null) && !hasWarned) {
            hasWarned = true;
            Link.LOG.warning(blocker == null
                    ? "a handler's SQL COMMIT cannot be stopped; that needs a free ATTACH slot and a temporary file"
                    : "a handler's writes after SQL ROLLBACK cannot be stopped; that needs org.xerial:sqlite-jdbc 3.31 or later");
        }
        return new JdbcGuard(this, connection, hooks, blocker);
    }

    boolean isClosed() throws SQLException {
        return connection.isClosed();
    }

    void setGuard(JdbcGuard guard) {
        if (guard == null) {
            activeGuard.remove();
        } else {
            activeGuard.set(guard);
        }
    }

    /** Runs a statement without the guard. */
    void run(String sql, Object... arguments) throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement(sql)) {
            bind(statement, arguments);
            statement.execute();
        }
    }

    private void check(String sql) throws StorageException {
        JdbcGuard guard = activeGuard.get();
        if (guard != null) {
            guard.check(sql);
        }
    }

    private static void bind(PreparedStatement statement, Object[] arguments) throws SQLException {
        for (int i = 0; i < arguments.length; i++) {
            statement.setObject(i + 1, arguments[i]);
        }
    }

    private static StorageException failure(String sql, SQLException cause) {
        return TemporaryFailures.note(new StorageException("the database failed in \"" + sql + "\": " + cause.getMessage(), cause));
    }
}
