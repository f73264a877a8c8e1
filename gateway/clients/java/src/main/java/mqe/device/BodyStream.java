package mqe.device;

import java.io.IOException;
import java.io.PushbackInputStream;
import java.net.HttpURLConnection;

/** The unread body of a download, which occupies its connection. */
final class BodyStream {
    private final HttpURLConnection connection;
    private final Waiter waiter;
    private final int timeoutMillis;
    private final PushbackInputStream in;
    /** Negative if a proxy has removed the length. */
    private long remaining;
    private boolean isFinished;

    BodyStream(HttpURLConnection connection, long length, Waiter waiter, int timeoutMillis) throws IOException {
        this.connection = connection;
        this.waiter = waiter;
        this.timeoutMillis = timeoutMillis;
        in = new PushbackInputStream(connection.getInputStream());
        remaining = length;
        // Only the start of the body proves that the headers are complete.
        if (length != 0) {
            int first = waiter.await(() -> in.read(), timeoutMillis);
            if (first < 0) {
                throw new IOException("the response is incomplete");
            }
            in.unread(first);
        }
    }

    /** Returns the number of bytes read, or -1 at the end. */
    int read(byte[] buffer) throws IOException {
        int count = waiter.await(() -> in.read(buffer), timeoutMillis);
        if (count >= 0) {
            remaining -= count;
        } else if (remaining > 0) {
            throw new IOException("the response is incomplete");
        } else {
            in.close();
            isFinished = true;
        }
        return count;
    }

    boolean isFinished() {
        return isFinished;
    }

    /** Disconnects, unless the connection can be reused. */
    void close() {
        if (!isFinished) {
            Waiter.disconnect(connection);
        }
    }
}
