package mqe.device;

/** The application's code took control of a transaction that belongs to the device. */
final class TransactionMisuse extends IllegalStateException {
    private static final long serialVersionUID = 1L;

    private TransactionMisuse(String message, Throwable cause) {
        super(message, cause);
    }

    static TransactionMisuse control(Throwable cause) {
        return new TransactionMisuse("a handler or Work began or ended a transaction, but the device owns it; remove setAutoCommit, commit,"
                + " rollback and unpaired beginTransaction or endTransaction calls. Return to commit, throw to roll back,"
                + " and use a SAVEPOINT to undo a part. Do not catch an error that rolls back, such as a full disk", cause);
    }

    static TransactionMisuse openStatement(Throwable cause) {
        return new TransactionMisuse("a handler or Work returned or set a savepoint while a statement that writes was open;"
                + " close the result of each statement with RETURNING", cause);
    }

    static TransactionMisuse closedStatement(Throwable cause) {
        return new TransactionMisuse("a handler or Work used a closed statement; the driver closes one after an error such as a full"
                + " disk, so prepare it in each call, or use Storage.execute", cause);
    }

    static TransactionMisuse secondConnection(Throwable cause) {
        return new TransactionMisuse("a handler keeps finding a database locked; write through the device's connection, because a second"
                + " one waits for the device's own transaction. For another database, catch the error and call retryAfter", cause);
    }

    static TransactionMisuse logWriter() {
        return new TransactionMisuse("DriverManager's log writer was replaced during a handler or Work, which can hide a failed commit;"
                + " call setLogWriter before the device runs", null);
    }

    static TransactionMisuse rolledBack() {
        return new TransactionMisuse("the transaction was rolled back although its handler or Work returned, as it is on Android after a"
                + " nested transaction has failed; catch the error inside the nested transaction and call setTransactionSuccessful,"
                + " or use a SAVEPOINT instead", null);
    }
}
