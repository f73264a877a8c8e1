package mqe.device;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.util.ArrayList;
import java.util.List;

/**
 * Storage on a JDBC connection to SQLite. While the device runs, use the connection only in a {@link Handler} or in
 * {@link Device#transaction}, because any other statement could become part of the device's current transaction.
 */
public final class JdbcStorage implements Storage {
    private final Connection connection;

    /**
     * Wraps a connection, and makes its commits durable.
     *
     * @param connection a connection in auto-commit mode, which the application closes
     * @throws StorageException if the database fails
     */
    public JdbcStorage(Connection connection) throws StorageException {
        this.connection = connection;
        // With FULL and a rollback journal, a power loss can undo the last commit after its message was confirmed.
        execute("PRAGMA synchronous = EXTRA");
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
        try (PreparedStatement statement = connection.prepareStatement(sql)) {
            bind(statement, arguments);
            statement.execute();
        } catch (SQLException e) {
            throw failure(sql, e);
        }
    }

    @Override
    public List<Object[]> query(String sql, String... arguments) throws StorageException {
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

    private static void bind(PreparedStatement statement, Object[] arguments) throws SQLException {
        for (int i = 0; i < arguments.length; i++) {
            statement.setObject(i + 1, arguments[i]);
        }
    }

    private static StorageException failure(String sql, SQLException cause) {
        return new StorageException("the database failed in \"" + sql + "\": " + cause.getMessage(), cause);
    }
}
