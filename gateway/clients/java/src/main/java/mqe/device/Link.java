package mqe.device;

import java.io.IOException;
import java.io.OutputStream;
import java.net.HttpRetryException;
import java.net.HttpURLConnection;
import java.net.ProtocolException;
import java.net.Proxy;
import java.net.URI;
import java.util.Collections;
import java.util.Map;
import java.util.Random;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.logging.Level;
import java.util.logging.Logger;
import javax.net.ssl.HttpsURLConnection;

/** One thread's HTTP requests, with its own position in the address list and its own back-off. */
final class Link {
    static final Logger LOG = Logger.getLogger("mqe.device");
    static final Map<String, String> NO_HEADERS = Collections.emptyMap();
    static final byte[] NO_BODY = new byte[0];

    /** A longer body waits for "100 Continue", because an early refusal would otherwise look like a broken connection. */
    private static final int EXPECT_BYTES = 64 * 1024;
    private static final int WRITE_BYTES = 16 * 1024;
    /** A slow link seems silent while it drains the socket's buffer, so a body extends the timeout. */
    private static final int BUFFERED_BYTES_MAX = 1024 * 1024;
    private static final int DRAINED_BYTES_PER_SECOND = 4 * 1024;
    private static final long RETRY_AFTER_SECONDS_MAX = 3_600;
    /** A sharded gateway answers 421 briefly while its proxy learns of a move. */
    private static final int MOVED_ROUNDS = 5;

    private final DeviceOptions options;
    private final Random random = new Random();
    private final CountDownLatch closed = new CountDownLatch(1);
    private final Waiter waiter = new Waiter();
    private volatile HttpURLConnection current;
    private volatile String trouble;
    private int address;
    private boolean isAddressProven;
    private long failures;
    private int misdirections;
    private long retryAfterMillis;

    /** A step of the protocol that is safe to repeat. */
    interface Attempt<T> {
        T run() throws IOException, DeviceException;
    }

    Link(DeviceOptions options) {
        this.options = options;
    }

    /** Repeats a step at one address after another until it throws no IOException. Returns null if the link is closed first. */
    <T> T retry(Attempt<T> attempt) throws DeviceException, InterruptedException {
        while (!isClosed()) {
            try {
                T result = attempt.run();
                failures = 0;
                misdirections = 0;
                retryAfterMillis = 0;
                trouble = null;
                return result;
            } catch (IOException e) {
                if (!isClosed()) {
                    backOff(e);
                }
            }
            if (Thread.interrupted()) {
                throw new InterruptedException();
            }
        }
        return null;
    }

    /** Makes one request for a path below the device's URL. */
    Response request(String method, String path, Map<String, String> headers, byte[] body) throws IOException {
        int drainSeconds = body == null ? 0 : Math.min(body.length, BUFFERED_BYTES_MAX) / DRAINED_BYTES_PER_SECOND;
        return exchange(method, devicePath(path), headers, body, drainSeconds);
    }

    /** Like {@link #request}, for a response that may take {@code waitSeconds} longer, and may have a stream to close. */
    Response get(String path, Map<String, String> headers, int waitSeconds) throws IOException {
        return exchange("GET", devicePath(path), headers, null, waitSeconds);
    }

    /** Checks that the current address has an active node, with a request that changes nothing. */
    void probe() throws IOException, DeviceException {
        if (!isAddressProven) {
            Response response = exchange("HEAD", "/v1/openapi.json", NO_HEADERS, null, 0);
            if (response.status >= 500) {
                throw unexpected(response);
            }
            isAddressProven = true;
        }
    }

    /** Returns the exception that makes {@link #retry} repeat a step, or throws if the response needs an operator. */
    IOException unexpected(Response response) throws DeviceException {
        if (response.status == 401 || response.status == 403) {
            throw new AccessDeniedException(response);
        }
        if (response.status == 421 && ++misdirections >= MOVED_ROUNDS * options.addresses.size()) {
            throw new MovedException(response);
        }
        long seconds = Math.min(response.number("Retry-After"), RETRY_AFTER_SECONDS_MAX);
        retryAfterMillis = Math.max(retryAfterMillis, seconds * 1_000);
        return new IOException(response.toString());
    }

    String trouble() {
        return trouble;
    }

    boolean isClosed() {
        return closed.getCount() == 0;
    }

    /** Ends the current request or delay, from any thread. */
    void close() {
        closed.countDown();
        waiter.close();
        HttpURLConnection connection = current;
        if (connection != null) {
            Waiter.disconnect(connection);
        }
    }

    /** Returns the delay after a number of failed passes through the address list. */
    long delayMillis(long rounds) {
        long ceiling = Math.min(options.backoffFirstMillis << Math.min(rounds - 1, 30), options.backoffMaxMillis);
        return retryAfterMillis + ceiling - (long) (random.nextDouble() * ceiling / 2);
    }

    private void backOff(IOException cause) throws InterruptedException {
        int count = options.addresses.size();
        trouble = options.addresses.get(address) + ": " + cause;
        LOG.log(failures == 0 ? Level.INFO : Level.FINE, "retrying after {0}", trouble);
        address = (address + 1) % count;
        isAddressProven = false;
        failures++;
        // A standby's Retry-After must not delay the attempt at the active node.
        if (failures % count == 0) {
            closed.await(delayMillis(failures / count), TimeUnit.MILLISECONDS);
            retryAfterMillis = 0;
            if (misdirections % count != 0) {
                // Some address did not answer 421, and may be the new gateway.
                misdirections = 0;
            }
        }
    }

    private String devicePath(String path) {
        return "/v1/devices/" + Syntax.encode(options.deviceId) + path;
    }

    private Response exchange(String method, String path, Map<String, String> headers, byte[] body, int waitSeconds) throws IOException {
        HttpURLConnection connection = configure(path, headers, waitSeconds);
        connection.setRequestMethod(method);
        current = connection;
        try {
            return transfer(connection, body);
        } catch (HttpRetryException e) {
            // The JDK reports 401 to a streamed request in this way.
            return new Response(e.responseCode());
        } catch (IOException | RuntimeException e) {
            // HttpURLConnection throws unchecked exceptions for some malformed responses, and when close() interrupts it.
            Waiter.disconnect(connection);
            throw e instanceof IOException ? (IOException) e : new IOException(e);
        } finally {
            current = null;
        }
    }

    private HttpURLConnection configure(String path, Map<String, String> headers, int waitSeconds) throws IOException {
        // A system proxy or the target of a redirect would get the token without being listed.
        URI uri = URI.create(options.addresses.get(address) + path);
        HttpURLConnection connection = (HttpURLConnection) uri.toURL().openConnection(Proxy.NO_PROXY);
        connection.setInstanceFollowRedirects(false);
        connection.setUseCaches(false);
        connection.setConnectTimeout(options.timeoutMillis);
        connection.setReadTimeout(options.timeoutMillis + waitSeconds * 1_000);
        if (options.tls != null) {
            ((HttpsURLConnection) connection).setSSLSocketFactory(options.tls);
        }
        if (options.token != null) {
            connection.setRequestProperty("Authorization", "Bearer " + options.token);
        }
        connection.setRequestProperty("Accept", "*/*");
        connection.setRequestProperty("Accept-Encoding", "identity");
        for (Map.Entry<String, String> header : headers.entrySet()) {
            connection.setRequestProperty(header.getKey(), header.getValue());
        }
        return connection;
    }

    private Response transfer(HttpURLConnection connection, byte[] body) throws IOException {
        boolean expectsContinue = body != null && body.length > EXPECT_BYTES;
        if (body != null) {
            // Streaming prevents silent repeats of a POST, which would look like the work of a copy of this database.
            connection.setFixedLengthStreamingMode(body.length);
            connection.setDoOutput(true);
        }
        if (expectsContinue) {
            connection.setRequestProperty("Expect", "100-continue");
        }
        connection.connect();
        if (isClosed()) {
            throw new IOException("the device was closed");
        }
        if (body != null) {
            try {
                write(connection.getOutputStream(), body, connection.getReadTimeout());
            } catch (ProtocolException e) {
                if (!expectsContinue) {
                    throw e;
                }
                Response refusal = new Response(connection.getResponseCode());
                connection.disconnect();
                return refusal;
            }
        }
        return new Response(connection, waiter, options.timeoutMillis);
    }

    /** Leaves the stream open after a failure, because closing it would wait for a stalled write. */
    private void write(OutputStream out, byte[] body, int timeoutMillis) throws IOException {
        if (body.length <= WRITE_BYTES) {
            out.write(body);
        } else {
            for (int next = 0; next < body.length; next += WRITE_BYTES) {
                int offset = next;
                waiter.await(() -> {
                    out.write(body, offset, Math.min(WRITE_BYTES, body.length - offset));
                    return null;
                }, timeoutMillis);
            }
        }
        out.close();
    }
}
