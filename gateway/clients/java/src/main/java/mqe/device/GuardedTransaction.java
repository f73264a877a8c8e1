package mqe.device;

import java.util.UUID;

/**
 * Runs the application's code in one transaction, and verifies that all of it committed, or none.
 *
 * <p>The transaction inserts a row with a random token into mqe_transactions. The row is missing after a rollback, also a silent one.
 * On JDBC it also makes a COMMIT fail while the application's code runs. A savepoint shows that the transaction is still the same one.
 */
final class GuardedTransaction {
    /** Other processes can commit between a commit and the check of its token. */
    private static final long TOKENS_KEPT = 32;

    private final Database database;
    private final Storage storage;
    private final JdbcStorage jdbc;
    private final String token = UUID.randomUUID().toString();
    private JdbcGuard guard;
    private boolean hasCalledWork;

    GuardedTransaction(Database database) {
        this.database = database;
        storage = database.storage;
        jdbc = storage instanceof JdbcStorage ? (JdbcStorage) storage : null;
    }

    /** Runs {@code work}, and commits unless it declines its message. A {@code uid} other than null is stored as handled. */
    <E extends Exception> void run(Work<E> work, Transaction transaction, String uid) throws E, StorageException {
        database.<Void, E>exclusively(() -> {
            guard = jdbc == null ? null : jdbc.newGuard();
            try {
                if (attempt(work, transaction, uid)) {
                    requireCommitted();
                }
                return null;
            } finally {
                if (guard != null) {
                    guard.close();
                }
            }
        });
    }

    boolean hasCalledWork() {
        return hasCalledWork;
    }

    /** Throws if the transaction has ended, because a further statement would commit on its own. */
    void requireOpen() throws StorageException {
        if (guard != null) {
            guard.requireOpen();
        }
        if (!hasToken()) {
            throw TransactionMisuse.control(null);
        }
    }

    /** Returns whether it has committed. */
    private <E extends Exception> boolean attempt(Work<E> work, Transaction transaction, String uid) throws E, StorageException {
        if (guard != null) {
            guard.blockCommits();
        }
        storage.begin();
        try {
            mark();
            call(work, transaction);
            unmark();
            if (!transaction.isDeclined()) {
                if (uid != null) {
                    database.markHandled(uid);
                }
                storage.commit();
                return true;
            }
        } catch (Throwable failure) {
            database.rollBackAfter(failure);
            if (!(failure instanceof TransactionMisuse) && isMisuse(failure)) {
                throw TransactionMisuse.control(failure);
            }
            if (!(failure instanceof TransactionMisuse) && StorageFailures.usesClosedStatement(failure)) {
                throw TransactionMisuse.closedStatement(failure);
            }
            throw failure;
        }
        storage.rollback();
        return false;
    }

    private <E extends Exception> void call(Work<E> work, Transaction transaction) throws E, StorageException {
        if (guard != null) {
            guard.enter();
        }
        try {
            hasCalledWork = true;
            work.run(transaction);
        } finally {
            transaction.close();
            if (guard != null) {
                guard.leave();
            }
        }
    }

    private void mark() throws StorageException {
        storage.execute("DELETE FROM mqe_transactions WHERE id <= (SELECT MAX(id) FROM mqe_transactions) - ?", TOKENS_KEPT);
        storage.execute("INSERT INTO mqe_transactions (token) VALUES (?)", token);
        storage.execute("SAVEPOINT mqe_work");
    }

    private void unmark() throws StorageException {
        requireOpen();
        try {
            storage.execute("RELEASE mqe_work");
        } catch (StorageException | RuntimeException e) {
            if (StorageFailures.hasOpenStatement(e)) {
                throw TransactionMisuse.openStatement(e);
            }
            if (StorageFailures.concernsDatabase(e)) {
                throw e;
            }
            throw TransactionMisuse.control(e);
        }
    }

    /** Returns whether the application tried to end the transaction, or did commit it. Call this after the rollback. */
    private boolean isMisuse(Throwable failure) {
        try {
            return (guard != null && guard.isControlAttempt(failure)) || hasToken();
        } catch (StorageException | RuntimeException e) {
            failure.addSuppressed(e);
            return false;
        }
    }

    private void requireCommitted() throws StorageException {
        try {
            if (!hasToken()) {
                throw TransactionMisuse.rolledBack();
            }
        } catch (StorageException e) {
            // On JDBC a successful COMMIT is proof, and an exception would make the application repeat its work.
            if (jdbc == null) {
                throw new StorageException("the transaction may have committed, but cannot be read back: " + e.getMessage(), e);
            }
        }
    }

    private boolean hasToken() throws StorageException {
        return !storage.query("SELECT 1 FROM mqe_transactions WHERE token = ?", token).isEmpty();
    }
}
