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
    /** Recording each caller would make a long query far slower. */
    private static final int TRACED_CALLS_MAX = 2_000;

    private final SQLiteConnection connection;
    private boolean isWatching;
    private boolean wasAutoCommit;
    private boolean hasEnded;
    private boolean hasRefused;
    private boolean isEnforced;
    private long progressCalls;
    /** The stack of the latest call of {@link #progress}, or null. */
    private Throwable lastCall;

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

    void watch(boolean enforcesForeignKeys) throws SQLException {
        // This clears the connection's last error.
        connection.prepareStatement("SELECT 1").close();
        ProgressHandler.setHandler(connection, STEPS_PER_CALL, this);
        isWatching = true;
        wasAutoCommit = true;
        hasEnded = false;
        hasRefused = false;
        isEnforced = enforcesForeignKeys;
        progressCalls = 0;
    }

    /** Allows statements again, and restores the driver's flag, which setSavepoint clears too. */
    void unwatch() throws SQLException {
        checkLastError();
        isWatching = false;
        connection.getConnectionConfig().setAutoCommit(true);
        ProgressHandler.clearHandler(connection);
    }

    /** Notes if the connection's last error shows a blocked COMMIT, or the application's own BEGIN. */
    void checkLastError() {
        if (!isWatching || progressCalls == 0) {
            return;
        }
        try {
            connection.getDatabase().throwex(0);
        } catch (SQLException error) {
            hasRefused |= !isEnforced && JdbcGuard.isViolation(error);
            hasRefused |= JdbcGuard.isNestedBegin(error) && (progressCalls == 1 || isOwnError());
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
        lastCall = ++progressCalls <= TRACED_CALLS_MAX ? new Throwable() : null;
        boolean isAutoCommit = connection.getConnectionConfig().isAutoCommit();
        if (isAutoCommit != wasAutoCommit) {
            wasAutoCommit = isAutoCommit;
            hasRefused |= !isInDriver(new Throwable(), ".setSavepoint");
        } else if (!isAutoCommit && lastCall != null) {
            hasRefused |= isInDriver(lastCall, "Connection.commit");
        }
        return hasEnded || hasRefused ? 1 : 0;
    }

    /** The driver runs a BEGIN of its own after each statement, whose error stays while a query that is already compiled returns rows. */
    private boolean isOwnError() {
        return lastCall != null && !isInDriver(lastCall, ".ensureAutoCommit", "ResultSet.", "PreparedStatement.");
    }

    private static boolean isInDriver(Throwable call, String... parts) {
        for (StackTraceElement frame : call.getStackTrace()) {
            if (frame.getClassName().startsWith("org.sqlite.")) {
                String method = frame.getClassName() + "." + frame.getMethodName();
                for (String part : parts) {
                    if (method.contains(part)) {
                        return true;
                    }
                }
            }
        }
        return false;
    }
}
