package mqe.device;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.logging.Level;
import java.util.regex.Pattern;

/** Keeps the application's code from committing on a JDBC connection during one transaction, and restores the connection afterwards. */
final class JdbcGuard {
    private static final Pattern REFERENCES = Pattern.compile("(?i)\\bREFERENCES\\b");
    private static final Pattern CONTROL_SQL =
            Pattern.compile("(?i)\\s*(BEGIN|COMMIT|END|ROLLBACK)(\\s+(DEFERRED|IMMEDIATE|EXCLUSIVE))?(\\s+TRANSACTION)?[\\s;]*");
    private static final Pattern CONTROL_METHOD = Pattern.compile(".*(?i:sqlite).*Connection\\.(setAutoCommit|commit|rollback)");

    /** Whether foreign keys are enforced, so that a violated one makes every COMMIT fail. */
    final boolean canBlockCommits;
    private final JdbcStorage storage;
    private final Connection connection;
    private final boolean wasAutoCommit;
    private final boolean hasEnabledForeignKeys;
    /** The error with which SQLite rolled the transaction back, or null. */
    private StorageException abort;
    /** Set by {@link #check}, whose exception the application may catch. */
    private boolean hasRefused;

    /** Prepares the connection. SQLite ignores the pragma once the transaction has begun. */
    JdbcGuard(JdbcStorage storage, Connection connection) throws StorageException {
        this.storage = storage;
        this.connection = connection;
        try {
            wasAutoCommit = connection.getAutoCommit();
        } catch (SQLException e) {
            throw new StorageException("the database failed: " + e.getMessage(), e);
        }

        boolean wasEnforced = Database.number(storage.query("PRAGMA foreign_keys").get(0)[0]) != 0;
        hasEnabledForeignKeys = !wasEnforced && !declaresForeignKeys() && isIdle();
        if (hasEnabledForeignKeys) {
            storage.execute("PRAGMA foreign_keys = ON");
        }
        canBlockCommits = wasEnforced || hasEnabledForeignKeys;
    }

    /** Refuses a statement that would begin or end a transaction. */
    void check(String sql) {
        if (CONTROL_SQL.matcher(sql).matches()) {
            hasRefused = true;
            throw TransactionMisuse.control(null);
        }
    }

    /** Notes a failed statement. If it has rolled everything back, a handler that continues must not commit its later statements. */
    void failed(StorageException failure) {
        if (reopenIfEnded() && abort == null) {
            abort = failure;
        }
    }

    /** Throws if the transaction has ended. */
    void requireOpen() throws StorageException {
        if (abort != null) {
            throw new StorageException("SQLite rolled the transaction back after an error that was caught; let it propagate: "
                    + abort.getMessage(), abort);
        }
        if (hasRefused || reopenIfEnded()) {
            throw TransactionMisuse.control(null);
        }
    }

    /** Throws if the application has caught the error of setAutoCommit(false), and so skipped its work. Call this once, at the end. */
    void requireNoManualMode() throws StorageException {
        try {
            // That call leaves the driver's flag cleared, but so does setSavepoint, which is allowed.
            if (wasAutoCommit && !connection.getAutoCommit() && !storage.hasNewSavepoints()) {
                throw TransactionMisuse.control(null);
            }
        } catch (SQLException e) {
            throw new StorageException("the database failed: " + e.getMessage(), e);
        }
    }

    /** Returns whether a failure comes from an attempt to begin or end a transaction. SQLite has no error code for that. */
    boolean isControlAttempt(Throwable failure) {
        for (Throwable cause : StorageFailures.chain(failure)) {
            if (!(cause instanceof SQLException)) {
                continue;
            }
            String text = String.valueOf(cause.getMessage());
            if (text.contains("transaction within a transaction") || (hasEnabledForeignKeys && text.contains("FOREIGN KEY constraint"))) {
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

    /** Undoes the changes to the connection after the transaction. It does not throw, because the work may have committed. */
    void restore() {
        try {
            // Both setSavepoint and a failed setAutoCommit(false) clear the driver's flag. Setting it commits, and so needs a transaction.
            if (wasAutoCommit && !connection.getAutoCommit() && reopenIfEnded()) {
                connection.setAutoCommit(true);
            }
            if (hasEnabledForeignKeys) {
                storage.execute("PRAGMA foreign_keys = OFF");
            }
        } catch (SQLException | StorageException e) {
            Link.LOG.log(Level.WARNING, "cannot restore the connection's settings", e);
        }
    }

    /** Begins a transaction if none is open, which is the only test for that in SQL. */
    private boolean reopenIfEnded() {
        try {
            storage.run("BEGIN");
            return true;
        } catch (SQLException e) {
            return false;
        }
    }

    /** Returns true only if no query is open on the connection. Changing the pragma would abort one that has tables left to open. */
    private boolean isIdle() {
        try {
            // This always fails without an effect, and SQLite checks for running statements before it checks the name.
            storage.run("VACUUM INTO NULL");
            return false;
        } catch (SQLException e) {
            return String.valueOf(e.getMessage()).contains("non-text filename");
        }
    }

    private boolean declaresForeignKeys() throws StorageException {
        for (Object[] database : storage.query("PRAGMA database_list")) {
            String name = (String) database[1];
            String schema = name.equals("temp") ? "sqlite_temp_master" : '"' + name.replace("\"", "\"\"") + "\".sqlite_master";
            String tables = "SELECT sql FROM " + schema + " WHERE type = 'table' AND name != 'mqe_transactions'";
            for (Object[] table : storage.query(tables + " AND sql LIKE '%REFERENCES%'")) {
                if (REFERENCES.matcher((String) table[0]).find()) {
                    return true;
                }
            }
        }
        return false;
    }
}
