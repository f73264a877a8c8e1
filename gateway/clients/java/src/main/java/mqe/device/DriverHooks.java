package mqe.device;

import java.sql.Connection;
import java.sql.SQLException;
import org.sqlite.ProgressHandler;
import org.sqlite.SQLiteCommitListener;
import org.sqlite.SQLiteConnection;

/**
 * Uses the hooks of the driver org.xerial:sqlite-jdbc to see what the application does on the connection, even if it catches the errors.
 * Every statement is interrupted once the application has called setAutoCommit, or the transaction has ended.
 */
final class DriverHooks extends ProgressHandler implements SQLiteCommitListener {
    /** The number of SQLite's instructions in BEGIN, so that each such statement calls {@link #progress} once. */
    private static final int STEPS_PER_CALL = 3;

    private final SQLiteConnection connection;
    private boolean isWatching;
    private boolean wasAutoCommit;
    private boolean hasEnded;
    private boolean hasRefused;
    private long progressCalls;

    private DriverHooks(SQLiteConnection connection) {
        this.connection = connection;
    }

    /** Returns null for another driver's connection. The listener stays until the connection is closed. */
    static DriverHooks install(Connection connection) throws SQLException {
        if (!connection.isWrapperFor(SQLiteConnection.class)) {
            return null;
        }
        DriverHooks hooks = new DriverHooks(connection.unwrap(SQLiteConnection.class));
        // A driver that lacks this method must fail now, and not in a transaction.
        hooks.connection.getConnectionConfig();
        hooks.connection.addCommitListener(hooks);
        return hooks;
    }

    void watch() throws SQLException {
        // This clears the connection's last error.
        connection.prepareStatement("SELECT 1").close();
        ProgressHandler.setHandler(connection, STEPS_PER_CALL, this);
        isWatching = true;
        wasAutoCommit = true;
        hasEnded = false;
        hasRefused = false;
        progressCalls = 0;
    }

    /** Allows statements again, and restores the driver's flag, which setSavepoint clears too. */
    void unwatch() throws SQLException {
        checkFirstStatement();
        isWatching = false;
        connection.getConnectionConfig().setAutoCommit(true);
        ProgressHandler.clearHandler(connection);
    }

    /**
     * Notes if the application's only statement so far was BEGIN. After a statement that succeeds the driver runs a BEGIN of its
     * own, which leaves the same error.
     */
    void checkFirstStatement() {
        if (isWatching && progressCalls == 1) {
            try {
                connection.getDatabase().throwex(0);
            } catch (SQLException lastError) {
                hasRefused |= JdbcGuard.isNestedBegin(lastError);
            }
        }
    }

    /** Returns whether the transaction that was last watched has ended meanwhile. */
    boolean hasEnded() {
        return hasEnded;
    }

    /** Returns whether the application has attempted to begin or end a transaction meanwhile. */
    boolean hasRefused() {
        return hasRefused;
    }

    @Override
    public void onCommit() {
        hasEnded |= isWatching;
    }

    @Override
    public void onRollback() {
        hasEnded |= isWatching;
    }

    /** Returns 1 to interrupt the statement. setAutoCommit changes the driver's flag, and then runs one. */
    @Override
    protected int progress() {
        progressCalls++;
        if (connection.getConnectionConfig().isAutoCommit() != wasAutoCommit) {
            wasAutoCommit = !wasAutoCommit;
            hasRefused |= !isInSetSavepoint();
        }
        return hasEnded || hasRefused ? 1 : 0;
    }

    private static boolean isInSetSavepoint() {
        for (StackTraceElement frame : new Throwable().getStackTrace()) {
            if (frame.getClassName().startsWith("org.sqlite.") && frame.getMethodName().equals("setSavepoint")) {
                return true;
            }
        }
        return false;
    }
}
