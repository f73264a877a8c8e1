package mqe.device;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.logging.Level;
import java.util.regex.Pattern;

/** Keeps the application's code from committing on a JDBC connection during one transaction. */
final class JdbcGuard {
    private static final int SQLITE_INTERRUPT = 9;
    private static final Pattern CONTROL_SQL =
            Pattern.compile("(?i)\\s*(BEGIN|COMMIT|END|ROLLBACK)(\\s+(DEFERRED|IMMEDIATE|EXCLUSIVE))?(\\s+TRANSACTION)?[\\s;]*");
    private static final Pattern CONTROL_METHOD = Pattern.compile(".*(?i:sqlite).*Connection\\.(setAutoCommit|commit|rollback)");

    private final JdbcStorage storage;
    private final CommitBlocker blocker;
    /** Null if the driver has none. */
    private final DriverHooks hooks;
    /** The error with which SQLite rolled the transaction back, or null. */
    private StorageException abort;
    /** Whether the application has attempted to end the transaction. It may have caught the error. */
    private boolean hasRefused;

    /** Prepares the connection, before the transaction begins. */
    JdbcGuard(JdbcStorage storage, Connection connection, DriverHooks hooks) throws StorageException {
        this.storage = storage;
        this.hooks = hooks;
        // Reading a table loads any change of the schema, for which SQLite would compile the blocker again.
        storage.query("SELECT 1 FROM mqe_state");
        boolean isEnforced = Database.number(storage.query("PRAGMA foreign_keys").get(0)[0]) != 0;
        try {
            blocker = new CommitBlocker(connection, isEnforced);
        } catch (SQLException e) {
            throw databaseFailure(e);
        }
    }

    /** Inserts the transaction's token, and makes commits fail. */
    void blockCommits(String token) throws StorageException {
        try {
            blocker.block(token);
        } catch (SQLException e) {
            throw databaseFailure(e);
        }
    }

    void allowCommit() throws StorageException {
        try {
            blocker.release();
        } catch (SQLException e) {
            throw databaseFailure(e);
        }
    }

    /** Begins the application's code. */
    void enter() {
        storage.setGuard(this);
        if (hooks != null) {
            hooks.watch();
        }
    }

    /** Ends the application's code. It does not throw, because that would hide the application's exception. */
    void leave() {
        storage.setGuard(null);
        try {
            hasRefused |= hooks != null && hooks.unwatch();
        } catch (SQLException e) {
            Link.LOG.log(Level.WARNING, "cannot restore the connection", e);
        }
    }

    /** Refuses a statement that would begin or end a transaction, or that follows its rollback. */
    void check(String sql) throws StorageException {
        requireNoAbort();
        if (CONTROL_SQL.matcher(sql).matches()) {
            hasRefused = true;
            throw TransactionMisuse.control(null);
        }
    }

    /** Notes a failed statement, if it has rolled everything back. */
    void failed(StorageException failure) {
        if (abort == null && !isInterrupt(failure.getCause()) && hasEnded()) {
            abort = failure;
        }
    }

    /** Throws if the transaction has ended. */
    void requireOpen() throws StorageException {
        requireNoAbort();
        if (hasRefused || hasEnded()) {
            throw TransactionMisuse.control(null);
        }
    }

    /** Returns whether a failure comes from an attempt to begin or end a transaction. SQLite has no error code for that. */
    boolean isControlAttempt(Throwable failure) {
        for (Throwable cause : StorageFailures.chain(failure)) {
            if (!(cause instanceof SQLException)) {
                continue;
            }
            String text = String.valueOf(cause.getMessage());
            boolean isBlockedCommit = !blocker.isEnforced && text.contains("FOREIGN KEY constraint");
            if (isBlockedCommit || isInterrupt(cause) || text.contains("transaction within a transaction")) {
                return true;
            }
            for (StackTraceElement frame : cause.getStackTrace()) {
                if (CONTROL_METHOD.matcher(frame.getClassName() + "." + frame.getMethodName()).matches()) {
                    return !StorageFailures.concernsDatabase(cause);
                }
            }
        }
        return false;
    }

    /** It does not throw, because the work may have committed. */
    void close() {
        try {
            blocker.close();
        } catch (SQLException e) {
            Link.LOG.log(Level.FINE, "cannot close a statement", e);
        }
    }

    private void requireNoAbort() throws StorageException {
        if (abort != null) {
            throw new StorageException("SQLite rolled the transaction back after an error that was caught; let it propagate: "
                    + abort.getMessage(), abort);
        }
    }

    /** Returns whether the hooks have stopped a statement. */
    private boolean isInterrupt(Throwable cause) {
        return hooks != null && hooks.hasEnded()
                && cause instanceof SQLException && ((SQLException) cause).getErrorCode() == SQLITE_INTERRUPT;
    }

    /** Without hooks this begins a transaction if none is open, which is the only test for that in SQL. */
    private boolean hasEnded() {
        if (hooks != null) {
            return hooks.hasEnded();
        }
        try {
            storage.run("BEGIN");
            return true;
        } catch (SQLException e) {
            return false;
        }
    }

    private static StorageException databaseFailure(SQLException cause) {
        return new StorageException("the database failed: " + cause.getMessage(), cause);
    }
}
