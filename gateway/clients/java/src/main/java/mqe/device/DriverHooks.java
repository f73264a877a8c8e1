package mqe.device;

import java.sql.Connection;
import java.sql.SQLException;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Level;
import org.sqlite.ProgressHandler;
import org.sqlite.SQLiteCommitListener;
import org.sqlite.SQLiteConnection;

/** Uses the hooks of the driver org.xerial:sqlite-jdbc to see the end of a transaction, and to interrupt every statement after it. */
final class DriverHooks extends ProgressHandler implements SQLiteCommitListener {
    private static final int SQLITE_LIMIT_ATTACHED = 7;
    private static final List<DriverHooks> WATCHING = new CopyOnWriteArrayList<>();

    private final SQLiteConnection connection;
    private boolean hasEnded;
    private boolean isInterrupting;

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
        hooks.connection.getDatabase();
        hooks.connection.addCommitListener(hooks);
        return hooks;
    }

    /** Raises the limit of attached databases by one, so that the application keeps as many as it had. */
    void allowAnotherDatabase() throws SQLException {
        try {
            int limit = connection.getDatabase().limit(SQLITE_LIMIT_ATTACHED, -1);
            connection.getDatabase().limit(SQLITE_LIMIT_ATTACHED, limit + 1);
        } catch (LinkageError e) {
            Link.LOG.log(Level.FINE, "the JDBC driver cannot change its limits", e);
        }
    }

    void watch() {
        hasEnded = false;
        WATCHING.add(this);
    }

    void unwatch() throws SQLException {
        boolean wasInterrupting = isInterrupting;
        WATCHING.remove(this);
        isInterrupting = false;
        // Older drivers crash the process on a closed connection.
        if (wasInterrupting && !connection.isClosed()) {
            ProgressHandler.clearHandler(connection);
        }
    }

    /** Returns whether this thread is in a call on the connection, so that an error which it creates is the connection's. */
    boolean isInCall() {
        return Thread.holdsLock(connection.getDatabase());
    }

    /** Returns whether the transaction that was last watched has ended meanwhile. */
    boolean hasEnded() {
        return hasEnded;
    }

    @Override
    public void onCommit() {
        onRollback();
    }

    /** Drivers up to 3.36 report the events of all connections to the listener that was added last. */
    @Override
    public void onRollback() {
        for (DriverHooks hooks : WATCHING) {
            if (hooks.isInCall() && !hooks.hasEnded) {
                hooks.hasEnded = true;
                hooks.interruptStatements();
            }
        }
    }

    @Override
    protected int progress() {
        return 1;
    }

    /** Interrupts the statements that start before {@link #unwatch}. One that is running keeps its own error. */
    private void interruptStatements() {
        try {
            if (!connection.isClosed()) {
                ProgressHandler.setHandler(connection, 1, this);
                isInterrupting = true;
            }
        } catch (SQLException e) {
            Link.LOG.log(Level.WARNING, "cannot stop the connection's statements", e);
        }
    }
}
