package mqe.device;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.logging.Level;
import java.util.regex.Pattern;

/**
 * Keeps the application's code from committing on a JDBC connection during one transaction. It sees each error, also one that the
 * application catches. After an attempt to begin or end a transaction, or after a rollback, no further statement can write.
 */
final class JdbcGuard implements SqlErrorListeners.Listener {
    private static final Pattern CONTROL_SQL =
            Pattern.compile("(?i)\\s*(BEGIN|COMMIT|END|ROLLBACK)(\\s+(DEFERRED|IMMEDIATE|EXCLUSIVE))?(\\s+TRANSACTION)?[\\s;]*");
    // SQLite and the driver have no error codes for these.
    private static final String NESTED_BEGIN = "transaction within a transaction";
    private static final String END_IN_AUTO_COMMIT = "database in auto-commit mode";
    private static final String BUSY = "(database is locked)";
    private static final String INTERRUPTED = "(interrupted)";

    private final JdbcStorage storage;
    private final Connection connection;
    /** Null if the driver has none. */
    private final DriverHooks hooks;
    /** Null if the driver cannot have one. */
    private final CommitBlocker blocker;
    private final Thread owner = Thread.currentThread();
    /** The error with which SQLite rolled the transaction back, or null. */
    private volatile StorageException abort;
    /** Whether the application has attempted to begin or end a transaction. */
    private volatile boolean hasRefused;
    private boolean isEntered;
    private boolean wasListening;
    private boolean isRunningOwnSql;
    private boolean isQueryOnly;

    JdbcGuard(JdbcStorage storage, Connection connection, DriverHooks hooks, CommitBlocker blocker) {
        this.storage = storage;
        this.connection = connection;
        this.hooks = hooks;
        this.blocker = blocker;
    }

    /** Call this before the transaction begins. */
    void blockCommits() throws StorageException {
        try {
            if (blocker != null) {
                blocker.block();
            }
        } catch (SQLException e) {
            throw databaseFailure(e);
        }
    }

    /** Begins the application's code. */
    void enter() {
        if (hooks != null) {
            hooks.watch();
        }
        isEntered = true;
        storage.setGuard(this);
        SqlErrorListeners.add(this);
        wasListening = SqlErrorListeners.isInstalled();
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
        if (isQueryOnly) {
            tryOwnSql("PRAGMA query_only = OFF");
        }
        allowCommits();
    }

    @Override
    public void onError(SQLException error) {
        boolean isOwner = Thread.currentThread() == owner;
        boolean isOurs = !isRunningOwnSql && (hooks == null ? isOwner : hooks.isInCall());
        boolean isAttempt = (isOurs && (mentions(error, NESTED_BEGIN) || isBlockedCommit(error)))
                || (isOwner && mentions(error, END_IN_AUTO_COMMIT));
        if (isAttempt) {
            refuse();
        } else if (isOurs && !hasRefused && abort == null && !mentions(error, INTERRUPTED)) {
            StorageException failure = TemporaryFailures.note(databaseFailure(error));
            if (hasEnded()) {
                abort = failure;
                stopWrites();
            }
        } else if (isOwner && !isOurs && !isRunningOwnSql && mentions(error, BUSY)) {
            TemporaryFailures.noteOtherConnection(databaseFailure(error));
        }
    }

    /** Refuses a statement that would begin or end a transaction, or that follows its rollback. */
    void check(String sql) throws StorageException {
        requireNoAbort();
        if (CONTROL_SQL.matcher(sql).matches()) {
            refuse();
        }
        if (hasRefused) {
            throw TransactionMisuse.control(null);
        }
    }

    /** Throws if the transaction has ended. */
    void requireOpen() throws StorageException {
        requireNoAbort();
        if (hasRefused || hasEnded()) {
            throw TransactionMisuse.control(null);
        }
        if (wasListening && !SqlErrorListeners.isInstalled()) {
            throw TransactionMisuse.logWriter();
        }
    }

    /** Returns whether a failure comes from an attempt to begin or end a transaction, or from going on after a rollback. */
    boolean isControlAttempt(Throwable failure) {
        boolean hasStopped = isQueryOnly || (hooks != null && isEntered && hooks.hasEnded());
        for (Throwable cause : StorageFailures.chain(failure)) {
            if (hasStopped && (mentions(cause, INTERRUPTED) || mentions(cause, "readonly database"))) {
                return true;
            }
        }
        return hasRefused && (abort == null || !StorageFailures.concernsDatabase(abort));
    }

    /** Call this after the transaction. It does not throw, because the work may have committed. */
    void close() {
        allowCommits();
        try {
            // A failed setAutoCommit and a savepoint both clear the driver's flag. Setting it commits, so nothing may be open.
            if (isEntered && !connection.getAutoCommit()) {
                tryOwnSql("ROLLBACK");
                connection.setAutoCommit(true);
            }
        } catch (SQLException e) {
            Link.LOG.log(Level.FINEST, "the driver has set its flag, and found nothing to commit", e);
        }
    }

    private boolean isBlockedCommit(SQLException error) {
        if (blocker == null || !mentions(error, BUSY)) {
            return false;
        }
        isRunningOwnSql = true;
        try {
            return blocker.explainsBusyError();
        } finally {
            isRunningOwnSql = false;
        }
    }

    private void allowCommits() {
        try {
            if (blocker != null) {
                blocker.release();
            }
        } catch (SQLException e) {
            Link.LOG.log(Level.WARNING, "cannot close the connection that blocks commits", e);
        }
    }

    private void refuse() {
        hasRefused = true;
        stopWrites();
    }

    /** The hooks' interrupt is not enough, because the application can replace their progress handler. */
    private void stopWrites() {
        if (!isQueryOnly) {
            isQueryOnly = true;
            tryOwnSql("ROLLBACK");
            // This takes effect when it is compiled, so also if it is interrupted.
            tryOwnSql("PRAGMA query_only = ON");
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

    /** Without hooks this begins a transaction if none is open, which is the only test for that in SQL. */
    private boolean hasEnded() {
        return hooks == null ? tryOwnSql("BEGIN") : hooks.hasEnded();
    }

    private boolean tryOwnSql(String sql) {
        isRunningOwnSql = true;
        try {
            storage.run(sql);
            return true;
        } catch (SQLException e) {
            return false;
        } finally {
            isRunningOwnSql = false;
        }
    }

    private static boolean mentions(Throwable error, String text) {
        return String.valueOf(error.getMessage()).contains(text);
    }

    private static StorageException databaseFailure(SQLException cause) {
        return new StorageException("the database failed: " + cause.getMessage(), cause);
    }
}
