package mqe.device;

import java.sql.Connection;
import java.sql.PreparedStatement;
import java.sql.SQLException;

/**
 * Inserts a row with a violated foreign key, so that every COMMIT fails until {@link #release}.
 *
 * <p>Where the application does not enforce foreign keys, only that one statement is compiled with them. SQLite applies these pragmas
 * when it compiles them. Running them would also recompile the statement, and abort the application's open queries.
 */
final class CommitBlocker implements AutoCloseable {
    /** It is temporary, so that the application's PRAGMA foreign_key_check does not find the row. */
    static final String TABLE = "CREATE TEMP TABLE IF NOT EXISTS mqe_blockers (id INTEGER PRIMARY KEY,"
            + " deferred_key REFERENCES mqe_blockers DEFERRABLE INITIALLY DEFERRED, immediate_key REFERENCES mqe_blockers)";

    /** Whether the application enforces foreign keys. Otherwise any violation is this one. */
    final boolean isEnforced;
    private final Connection connection;
    private final PreparedStatement insert;

    /** Prepares the statement. SQLite ignores the pragma foreign_keys once the transaction has begun. */
    CommitBlocker(Connection connection, boolean isEnforced) throws SQLException {
        this.connection = connection;
        this.isEnforced = isEnforced;
        if (isEnforced) {
            insert = connection.prepareStatement("INSERT INTO mqe_blockers (deferred_key) VALUES (0)");
            return;
        }
        try {
            applyPragma("foreign_keys = ON");
            applyPragma("defer_foreign_keys = ON");
            insert = connection.prepareStatement("INSERT INTO mqe_blockers (immediate_key) VALUES (0)");
        } finally {
            applyPragma("defer_foreign_keys = OFF");
            applyPragma("foreign_keys = OFF");
        }
    }

    void block() throws SQLException {
        if (!isEnforced) {
            applyPragma("defer_foreign_keys = ON");
        }
        insert.executeUpdate();
    }

    void release() throws SQLException {
        try (PreparedStatement statement = connection.prepareStatement("DELETE FROM mqe_blockers")) {
            statement.executeUpdate();
        }
        if (!isEnforced) {
            // This resets the count of deferred violations, which that statement has not lowered.
            applyPragma("defer_foreign_keys = OFF");
        }
    }

    @Override
    public void close() throws SQLException {
        insert.close();
    }

    private void applyPragma(String assignment) throws SQLException {
        connection.prepareStatement("PRAGMA " + assignment).close();
    }
}
