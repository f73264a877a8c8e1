package mqe.device;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.logging.Level;
import java.util.regex.Pattern;

/** Keeps the application's code from committing on a JDBC connection during one transaction. */
final class JdbcGuard implements SqlErrorListeners.Listener {
    private static final Pattern CONTROL_SQL =
            Pattern.compile("(?i)\\s*(BEGIN|COMMIT|END|ROLLBACK)(\\s+(DEFERRED|IMMEDIATE|EXCLUSIVE))?(\\s+TRANSACTION)?[\\s;]*");

    private final JdbcStorage storage;
    private final CommitBlocker blocker;
    /** Null if the driver has none. */
    private final DriverHooks hooks;
    private final Thread owner = Thread.currentThread();
    /** The error with which SQLite rolled the transaction back, or null. */
    private StorageException abort;
    /** Whether the application has attempted to end the transaction. It may have caught the error. */
    private boolean hasRefused;
    private boolean isBlocking;
    /** Whether the state of the hooks is that of this transaction. */
    private boolean isEntered;
    /** Whether the guard's own BEGIN is running. */
    private boolean isProbing;

    /** Prepares the connection, before the transaction begins. */
    JdbcGuard(JdbcStorage storage, Connection connection, DriverHooks hooks) throws StorageException {
        this.storage = storage;
        this.hooks = hooks;
        // Reading a table loads any change of the schema, for which SQLite would compile the blocker again.
        storage.query("SELECT 1 FROM mqe_state");
        storage.execute(CommitBlocker.TABLE);
        boolean isEnforced = Database.number(storage.query("PRAGMA foreign_keys").get(0)[0]) != 0;
        try {
            blocker = new CommitBlocker(connection, isEnforced);
        } catch (SQLException e) {
            throw databaseFailure(e);
        }
    }

    static boolean isViolation(Throwable cause) {
        return String.valueOf(cause.getMessage()).contains("FOREIGN KEY constraint");
    }

    static boolean isNestedBegin(Throwable cause) {
        return String.valueOf(cause.getMessage()).contains("transaction within a transaction");
    }

    /** Returns whether blocking commits can change the outcome of the application's own foreign keys. */
    boolean isEnforced() {
        return blocker.isEnforced;
    }

    /**
     * Returns whether the blocker may have made the final COMMIT fail. While it is in place, SQLite subtracts any old violations that
     * the application repairs from its count, which then does not return to zero.
     */
    boolean mayHaveCaused(Throwable commitFailure) {
        return isBlocking && blocker.isEnforced && isViolation(commitFailure);
    }

    void blockCommits() throws StorageException {
        try {
            blocker.block();
            isBlocking = true;
        } catch (SQLException e) {
            throw databaseFailure(e);
        }
    }

    void allowCommit() throws StorageException {
        try {
            if (isBlocking) {
                blocker.release();
            }
        } catch (SQLException e) {
            throw databaseFailure(e);
        }
    }

    /** Begins the application's code. */
    void enter() throws StorageException {
        try {
            if (hooks != null) {
                hooks.watch(blocker.isEnforced);
            }
        } catch (SQLException e) {
            throw databaseFailure(e);
        }
        isEntered = true;
        storage.setGuard(this);
        SqlErrorListeners.add(this);
    }

    /** Ends the application's code. It does not throw, because that would hide the application's exception. */
    void leave() {
        SqlErrorListeners.remove(this);
        storage.setGuard(null);
        try {
            if (hooks != null) {
                hooks.unwatch();
            }
        } catch (SQLException e) {
            Link.LOG.log(Level.WARNING, "cannot restore the connection", e);
        }
    }

    @Override
    public void onError(SQLException error) {
        if (hooks != null) {
            hooks.onError(error);
        } else if (Thread.currentThread() == owner && !isProbing) {
            hasRefused |= isNestedBegin(error) || (!blocker.isEnforced && isViolation(error));
        }
    }

    /** Refuses a statement that would begin or end a transaction, or that follows its rollback. */
    void check(String sql) throws StorageException {
        requireNoAbort();
        hasRefused |= CONTROL_SQL.matcher(sql).matches();
        if (hasRefused()) {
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
        if (hasRefused() || hasEnded()) {
            throw TransactionMisuse.control(null);
        }
    }

    /** Returns whether a failure comes from an attempt to begin or end a transaction. SQLite has no error code for that. */
    boolean isControlAttempt(Throwable failure) {
        if (hasRefused()) {
            return true;
        }
        // With hooks, a violation that they have not seen is on another connection, unless a rollback has followed it.
        boolean mayBeBlocked = !blocker.isEnforced && (hooks == null || hooks.hasEnded());
        for (Throwable cause : StorageFailures.chain(failure)) {
            boolean isAttempt = (mayBeBlocked && isViolation(cause)) || isInterrupt(cause) || isNestedBegin(cause)
                    || String.valueOf(cause.getMessage()).contains("in auto-commit mode");
            if (cause instanceof SQLException && isAttempt) {
                return true;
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
        if (abort == null) {
            return;
        }
        if (!StorageFailures.concernsDatabase(abort)) {
            throw TransactionMisuse.control(abort);
        }
        throw new StorageException("SQLite rolled the transaction back after an error that was caught: " + abort.getMessage(), abort);
    }

    private boolean hasRefused() {
        return hasRefused || (hooks != null && isEntered && hooks.hasRefused());
    }

    /** Returns whether the hooks have stopped a statement that had no error of its own. */
    private boolean isInterrupt(Throwable cause) {
        return hooks != null && isEntered && hooks.hasEnded() && String.valueOf(cause.getMessage()).contains("(interrupted)");
    }

    /** Without hooks this begins a transaction if none is open, which is the only test for that in SQL. */
    private boolean hasEnded() {
        if (hooks != null) {
            return hooks.hasEnded();
        }
        isProbing = true;
        try {
            storage.run("BEGIN");
            return true;
        } catch (SQLException e) {
            return false;
        } finally {
            isProbing = false;
        }
    }

    private static StorageException databaseFailure(SQLException cause) {
        return new StorageException("the database failed: " + cause.getMessage(), cause);
    }
}
