package mqe.device;

import java.io.IOException;
import java.io.InterruptedIOException;
import java.net.HttpURLConnection;
import java.net.SocketTimeoutException;
import java.util.concurrent.Callable;
import java.util.concurrent.CancellationException;
import java.util.concurrent.ExecutionException;
import java.util.concurrent.Executor;
import java.util.concurrent.Executors;
import java.util.concurrent.FutureTask;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;
import java.util.logging.Level;

/**
 * Runs the reads and writes of long bodies on another thread, so that the caller can give up on them.
 * HttpURLConnection has no timeout for a write, and its {@code disconnect} waits for a read instead of ending it.
 */
final class Waiter {
    private static final Executor THREADS = Executors.newCachedThreadPool(task -> {
        Thread thread = new Thread(task, "mqe-transfer");
        thread.setDaemon(true);
        return thread;
    });

    private FutureTask<?> pending;
    private boolean isClosed;

    /** Disconnects without waiting. */
    static void disconnect(HttpURLConnection connection) {
        THREADS.execute(() -> {
            try {
                connection.disconnect();
            } catch (RuntimeException e) {
                Link.LOG.log(Level.FINE, "the request ended while it was being cancelled", e);
            }
        });
    }

    /** Returns the result of a read or write. After an exception it may still be running, so the caller must disconnect. */
    <T> T await(Callable<T> operation, int timeoutMillis) throws IOException {
        FutureTask<T> task = new FutureTask<>(operation);
        start(task);
        try {
            return task.get(timeoutMillis, TimeUnit.MILLISECONDS);
        } catch (ExecutionException e) {
            throw new IOException(e.getCause());
        } catch (TimeoutException e) {
            throw new SocketTimeoutException("the transfer has stalled");
        } catch (CancellationException e) {
            throw new IOException("the device was closed", e);
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
            throw new InterruptedIOException();
        }
    }

    /** Makes {@link #await} throw, now and in future. */
    synchronized void close() {
        isClosed = true;
        if (pending != null) {
            pending.cancel(false);
        }
    }

    private synchronized void start(FutureTask<?> task) {
        pending = task;
        if (isClosed) {
            task.cancel(false);
        } else {
            THREADS.execute(task);
        }
    }
}
