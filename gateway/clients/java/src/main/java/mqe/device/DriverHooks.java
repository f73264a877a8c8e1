package mqe.device;

import java.sql.Connection;
import java.sql.ResultSet;
import java.sql.SQLException;
import java.sql.Statement;
import org.sqlite.ProgressHandler;
import org.sqlite.SQLiteCommitListener;
import org.sqlite.SQLiteConnection;

/**
 * Uses the hooks of the driver org.xerial:sqlite-jdbc to see what the application does on the connection, even if it catches the errors.
 * Every statement is interrupted once the application has attempted to commit, or the transaction has ended.
 */
final class DriverHooks extends ProgressHandler implements SQLiteCommitListener {
    /** The number of SQLite's instructions in COMMIT, so that each such statement calls {@link #progress}. */
    private static final int STEPS_PER_CALL = 3;
    /** Inspecting each caller would make a long query far slower. Beyond this, only its error shows a commit. */
    private static final int TRACED_CALLS_MAX = 1_000;

    private final SQLiteConnection connection;
    private boolean isWatching;
    private boolean hasEnded;
    private boolean hasRefused;
    private boolean isEnforced;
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

    /** Also clears the driver's auto-commit flag. With it, commit and rollback would fail before they reach any hook. */
    void watch(boolean enforcesForeignKeys) throws SQLException {
        ProgressHandler.setHandler(connection, STEPS_PER_CALL, this);
        connection.getConnectionConfig().setAutoCommit(false);
        isWatching = true;
        isEnforced = enforcesForeignKeys;
        hasEnded = false;
        hasRefused = false;
        progressCalls = 0;
    }

    void unwatch() throws SQLException {
        isWatching = false;
        connection.getConnectionConfig().setAutoCommit(true);
        ProgressHandler.clearHandler(connection);
    }

    /** Notes an error that is being created, if it is that of BEGIN or a blocked COMMIT on this connection. */
    void onError(SQLException error) {
        // The driver creates a connection's errors while it holds this lock.
        if (Thread.holdsLock(connection.getDatabase())) {
            boolean isBlockedCommit = JdbcGuard.isViolation(error) && (!isEnforced || isInCommit() || hasChangedRows());
            hasRefused |= isBlockedCommit || JdbcGuard.isNestedBegin(error);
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

    /** Returns 1 to interrupt the statement. setAutoCommit(true) sets the driver's flag, and then runs COMMIT. */
    @Override
    protected int progress() {
        hasRefused |= connection.getConnectionConfig().isAutoCommit() || (++progressCalls <= TRACED_CALLS_MAX && isInCommit());
        return hasEnded || hasRefused ? 1 : 0;
    }

    /** A statement that violates one of the application's keys resets the number of changed rows, and COMMIT does not. */
    private boolean hasChangedRows() {
        try (Statement statement = connection.createStatement(); ResultSet row = statement.executeQuery("SELECT changes()")) {
            return row.next() && row.getLong(1) > 0;
        } catch (SQLException e) {
            return false;
        }
    }

    private static boolean isInCommit() {
        for (StackTraceElement frame : new Throwable().getStackTrace()) {
            if (frame.getMethodName().equals("commit") && frame.getClassName().equals(SQLiteConnection.class.getName())) {
                return true;
            }
        }
        return false;
    }
}
