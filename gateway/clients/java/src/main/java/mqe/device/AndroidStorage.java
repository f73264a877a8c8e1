package mqe.device;

import android.database.Cursor;
import android.database.SQLException;
import android.database.sqlite.SQLiteDatabase;
import android.database.sqlite.SQLiteTransactionListener;
import java.util.ArrayList;
import java.util.List;
import java.util.logging.Level;

/**
 * Storage on Android's {@code SQLiteDatabase}. Other threads may use the database while the device runs.
 *
 * <p>A handler may nest transactions. If one of them fails, Android rolls everything back, and the device throws
 * {@link IllegalStateException} without confirming the message.
 */
public final class AndroidStorage implements Storage {
    private final SQLiteDatabase database;
    private final long durability;
    /** Android keeps a stack of transactions for each thread. */
    private final ThreadLocal<Levels> current = new ThreadLocal<>();

    /**
     * The two nested transactions of {@link #begin}. A handler that ends a transaction it did not begin ends only the inner one,
     * so that nothing commits.
     */
    private static final class Levels {
        boolean hasInnerEnded;
        boolean hasInnerFailed;
        boolean mayCommit;

        final SQLiteTransactionListener inner = new Listener() {
            @Override
            public void onCommit() {
                hasInnerEnded = true;
            }

            @Override
            public void onRollback() {
                hasInnerEnded = true;
                hasInnerFailed = true;
            }
        };

        final SQLiteTransactionListener outer = new Listener() {
            @Override
            public void onCommit() {
                if (!mayCommit) {
                    // Android rolls back if a listener throws.
                    throw TransactionMisuse.control(null);
                }
            }
        };
    }

    private abstract static class Listener implements SQLiteTransactionListener {
        @Override
        public void onBegin() {
        }

        @Override
        public void onRollback() {
        }
    }

    /**
     * Wraps a database, and makes its commits durable.
     *
     * @param database a writable database, which the application closes
     * @throws StorageException if the database fails, or does not allow {@code PRAGMA synchronous = FULL}
     */
    public AndroidStorage(SQLiteDatabase database) throws StorageException {
        this.database = database;
        requireNoTransaction();
        durability = Durability.raise(this, this::writerLevel);
    }

    @Override
    public void begin() throws StorageException {
        requireNoTransaction();
        // Android resets the level when it reopens a connection or changes the journal mode.
        if (open() < durability) {
            rollback();
            Durability.raise(this, this::writerLevel);
            open();
        }
    }

    @Override
    public void commit() throws StorageException {
        Levels levels = current.get();
        if (levels == null || levels.hasInnerEnded) {
            throw TransactionMisuse.control(null);
        }
        try {
            database.setTransactionSuccessful();
        } catch (IllegalStateException e) {
            throw TransactionMisuse.control(e);
        }
        database.endTransaction();
        if (!levels.hasInnerEnded) {
            // That ended a transaction which the application had left open.
            throw TransactionMisuse.control(null);
        }
        if (levels.hasInnerFailed) {
            throw TransactionMisuse.rolledBack();
        }

        levels.mayCommit = true;
        current.remove();
        try {
            database.setTransactionSuccessful();
            database.endTransaction();
        } catch (SQLException e) {
            abandonFailedCommit();
            throw failure("COMMIT", e);
        }
    }

    @Override
    public void rollback() throws StorageException {
        current.remove();
        try {
            while (database.inTransaction()) {
                database.endTransaction();
            }
        } catch (SQLException e) {
            throw failure("ROLLBACK", e);
        }
    }

    @Override
    public void execute(String sql, Object... arguments) throws StorageException {
        try {
            database.execSQL(sql, arguments);
        } catch (SQLException e) {
            throw failure(sql, e);
        }
    }

    @Override
    public List<Object[]> query(String sql, String... arguments) throws StorageException {
        try (Cursor cursor = database.rawQuery(sql, arguments)) {
            List<Object[]> rows = new ArrayList<>();
            while (cursor.moveToNext()) {
                Object[] row = new Object[cursor.getColumnCount()];
                for (int i = 0; i < row.length; i++) {
                    row[i] = column(cursor, i);
                }
                rows.add(row);
            }
            return rows;
        } catch (SQLException e) {
            throw failure(sql, e);
        }
    }

    private void requireNoTransaction() {
        if (database.inTransaction()) {
            throw new IllegalStateException("this thread is already in a transaction, so the device could not commit its own;"
                    + " move the statements into Device.transaction");
        }
    }

    /** Begins a transaction, and returns its synchronous level. Only within one does a query use the connection that writes. */
    private long open() throws StorageException {
        Levels levels = new Levels();
        boolean isOpen = false;
        try {
            database.beginTransactionWithListenerNonExclusive(levels.outer);
            database.beginTransactionWithListenerNonExclusive(levels.inner);
            current.set(levels);
            long level = Durability.level(this);
            isOpen = true;
            return level;
        } catch (SQLException e) {
            throw failure("BEGIN", e);
        } finally {
            if (!isOpen) {
                rollback();
            }
        }
    }

    private long writerLevel() throws StorageException {
        long level = open();
        rollback();
        return level;
    }

    /** Ends the transaction that SQLite keeps open after a busy COMMIT, although Android has forgotten it. */
    private void abandonFailedCommit() {
        try {
            // The semicolon keeps Android from interpreting the statement.
            database.execSQL(";ROLLBACK");
        } catch (SQLException | IllegalStateException e) {
            Link.LOG.log(Level.FINE, "SQLite has already rolled back", e);
        }
    }

    private static Object column(Cursor cursor, int index) {
        switch (cursor.getType(index)) {
            case Cursor.FIELD_TYPE_INTEGER:
                return cursor.getLong(index);
            case Cursor.FIELD_TYPE_FLOAT:
                return cursor.getDouble(index);
            case Cursor.FIELD_TYPE_STRING:
                return cursor.getString(index);
            case Cursor.FIELD_TYPE_BLOB:
                return cursor.getBlob(index);
            default:
                return null;
        }
    }

    private static StorageException failure(String sql, SQLException cause) {
        return TemporaryFailures.note(new StorageException("the database failed in \"" + sql + "\": " + cause.getMessage(), cause));
    }
}
