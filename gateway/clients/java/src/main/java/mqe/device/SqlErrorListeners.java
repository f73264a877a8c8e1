package mqe.device;

import java.io.PrintWriter;
import java.io.Writer;
import java.sql.DriverManager;
import java.sql.SQLException;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.logging.Level;

/**
 * Tells listeners of each SQLException as it is created, also of one that the application will catch.
 *
 * <p>The exception's constructor prints it to JDBC's log writer, which is the only such hook. This writer passes everything on to the
 * one that it replaces. It is never removed, because that constructor reads it twice, and would fail if it became null in between.
 */
final class SqlErrorListeners extends PrintWriter {
    private static final List<Listener> LISTENERS = new CopyOnWriteArrayList<>();
    /** Tells this class from that of another class loader. */
    private static final String ID = UUID.randomUUID().toString();

    /** Null if the application has no log writer. */
    private final PrintWriter next;

    interface Listener {
        /** Runs on the failing thread, before the exception is thrown. */
        void onError(SQLException error);
    }

    private SqlErrorListeners(PrintWriter next) {
        super(next == null ? new Discard() : next, true);
        this.next = next;
    }

    static synchronized void add(Listener listener) {
        try {
            if (!isInstalled()) {
                DriverManager.setLogWriter(new SqlErrorListeners(DriverManager.getLogWriter()));
            }
        } catch (SecurityException e) {
            Link.LOG.log(Level.FINE, "cannot set JDBC's log writer", e);
        }
        LISTENERS.add(listener);
    }

    static boolean isInstalled() {
        return String.valueOf(DriverManager.getLogWriter()).contains(ID);
    }

    static void remove(Listener listener) {
        LISTENERS.remove(listener);
    }

    @Override
    public void println(Object line) {
        if (next != null) {
            next.println(line);
        }
        if (line instanceof SQLException) {
            for (Listener listener : LISTENERS) {
                try {
                    listener.onError((SQLException) line);
                } catch (RuntimeException e) {
                    Link.LOG.log(Level.FINEST, "a subclass of SQLException has no message before its constructor ends", e);
                }
            }
        }
    }

    /** Lists the chain of writers, so that two copies of the library in one process do not keep wrapping each other's. */
    @Override
    public String toString() {
        return ID + " " + next;
    }

    private static final class Discard extends Writer {
        @Override
        public void write(char[] text, int offset, int length) { }

        @Override
        public void flush() { }

        @Override
        public void close() { }
    }
}
