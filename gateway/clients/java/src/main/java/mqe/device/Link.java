package mqe.device;

import java.io.IOException;
import java.io.OutputStream;
import java.net.HttpRetryException;
import java.net.HttpURLConnection;
import java.net.ProtocolException;
import java.net.Proxy;
import java.net.URI;
import java.util.Collections;
import java.util.HashMap;
import java.util.Map;
import java.util.Objects;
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
    /** How long the device does without the batches or the long poll that something on its way has refused. */
    static final long AVOIDANCE_NANOS = TimeUnit.MINUTES.toNanos(10);

    /** A device that has stopped makes no later request, so a broken link must not lose its report. */
    private static final int REPORT_ROUNDS = 3;
    /** A longer body waits for "100 Continue", because an early refusal would otherwise look like a broken connection. */
    private static final int EXPECT_BYTES = 64 * 1024;
    private static final int WRITE_BYTES = 16 * 1024;
    /** A slow link seems silent while it drains the socket's buffer, so a body extends the timeout. */
    private static final int BUFFERED_BYTES_MAX = 1024 * 1024;
    private static final int DRAINED_BYTES_PER_SECOND = 4 * 1024;
    private static final long RETRY_AFTER_SECONDS_MAX = 3_600;
    /** A sharded gateway answers 421 briefly while its proxy learns of a move. */
    private static final int MOVED_ROUNDS = 5;
    private static final int LAST_REQUEST_MILLIS_MAX = 2_000;

    /** The headers of the requests about a delivery. */
    final Map<String, String> preferences;
    private final DeviceOptions options;
    private final Random random = new Random();
    private final CountDownLatch closed = new CountDownLatch(1);
    private final Waiter waiter = new Waiter();
    private volatile HttpURLConnection current;
    private volatile String trouble;
    private volatile String localTrouble;
    private int address;
    private boolean isAddressProven;
    /** Whether the response to the last probe had the header Mq-Gateway. */
    private boolean isGatewayMarked;
    private boolean hasBatches;
    private long batchesAvoidedUntil = System.nanoTime();
    private String sentToken;
    private long failures;
    private int misdirections;
    private long retryAfterMillis;

    /** A step of the protocol that is safe to repeat. */
    interface Attempt<T> {
        T run() throws IOException, DeviceException;
    }

    /** Unwinds run or flush when the link is closed, or the thread interrupted, during a wait for the device's own storage. */
    static final class Stopped extends RuntimeException {
        private static final long serialVersionUID = 1L;
    }

    Link(DeviceOptions options, boolean reportsFailures) {
        this.options = options;
        // Long properties exceed the header buffers of proxies.
        preferences = Collections.singletonMap("Prefer", "mq-separate-properties" + (reportsFailures ? ", mq-reported-failures" : ""));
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

    /** Posts a report that the device can do without, and ignores any failure. Returns whether repeating it is useless. */
    boolean report(String path, Map<String, String> headers, byte[] body) {
        try {
            int status = isClosed() ? 0 : request("POST", path, headers, body).status;
            return status < 500 && status != 421;
        } catch (IOException | DeviceException e) {
            LOG.log(Level.FINE, "cannot report " + path, e);
            return false;
        }
    }

    /** Like {@link #report}, at one address after another until one answers. */
    void reportAnywhere(String path, Map<String, String> headers, byte[] body) {
        for (int left = REPORT_ROUNDS * options.addresses.size(); left > 0 && !report(path, headers, body); left--) {
            nextAddress();
        }
    }

    /** Returns whether the gateway itself responds to HEAD with 404 or 410. Tries each address once, and returns false in an outage. */
    boolean isGone(String path) {
        for (int left = options.addresses.size(); left > 0 && !isClosed(); left--) {
            try {
                int status = request("HEAD", path, preferences, null).status;
                if (status == 200 || status == 404 || status == 410) {
                    return status != 200;
                }
            } catch (IOException | DeviceException e) {
                LOG.log(Level.FINE, "cannot check " + path, e);
            }
            nextAddress();
        }
        return false;
    }

    /** Makes one request for a path below the device's URL, and returns only a response of the gateway. */
    Response request(String method, String path, Map<String, String> headers, byte[] body) throws IOException, DeviceException {
        return request(method, path, headers, body, 0);
    }

    /** Like the other, for a response that may take {@code waitSeconds} longer. */
    Response request(String method, String path, Map<String, String> headers, byte[] body, int waitSeconds)
            throws IOException, DeviceException {
        probe();
        int drainSeconds = body == null ? 0 : Math.min(body.length, BUFFERED_BYTES_MAX) / DRAINED_BYTES_PER_SECOND;
        Response response = exchange(method, devicePath(path), headers, body, waitSeconds + drainSeconds);
        if (response.status == 401 && body != null && !isGateways(response)) {
            response = confirmUnauthorized(response);
        }
        return requireGateways(response);
    }

    /** Like {@link #request}, for a response that may take {@code waitSeconds} longer, and may have a stream to close. */
    Response get(String path, Map<String, String> headers, int waitSeconds) throws IOException, DeviceException {
        probe();
        Map<String, String> all = new HashMap<>(headers);
        all.putAll(preferences);
        return requireGateways(exchange("GET", devicePath(path), all, null, waitSeconds));
    }

    /** Checks that the current address has an active node, with a request that changes nothing. */
    void probe() throws IOException, DeviceException {
        if (isAddressProven) {
            return;
        }
        Response response = exchange("HEAD", "/v1/openapi.json", NO_HEADERS, null, 0);
        if (response.status == 200 && response.isJson()) {
            isGatewayMarked = response.isMarked();
            hasBatches = response.header("Mq-Batches") != null;
            isAddressProven = true;
        } else if (response.isMarked() || (response.status == 503 && response.isJson())) {
            throw unexpected(response);
        } else {
            throw new IOException("the response is not the gateway's: " + response);
        }
    }

    /** Returns a link to the same node that is open even if this one is closed, and that waits only briefly. */
    Link forLastRequest() {
        Link last = new Link(options.copy().timeoutMillis(Math.min(options.timeoutMillis, LAST_REQUEST_MILLIS_MAX)), true);
        last.address = address;
        last.isAddressProven = isAddressProven;
        last.isGatewayMarked = isGatewayMarked;
        last.hasBatches = hasBatches;
        return last;
    }

    boolean hasBatches() throws IOException, DeviceException {
        probe();
        return hasBatches && System.nanoTime() - batchesAvoidedUntil >= 0;
    }

    /** Sends a batch. If that is refused, {@link #hasBatches} is false for a while. */
    Response exchangeBatch(String query, Map<String, String> headers, byte[] body, int waitSeconds) throws IOException, DeviceException {
        Map<String, String> all = new HashMap<>(headers);
        all.put("Accept-Encoding", "gzip");
        all.put("Content-Type", Batch.MEDIA_TYPE);
        Response response;
        try {
            response = request("POST", "/exchange?" + query, all, body, waitSeconds);
        } catch (ForeignResponseException e) {
            // A firewall may know only the older routes.
            if (e.wasIntercepted) {
                batchesAvoidedUntil = System.nanoTime() + AVOIDANCE_NANOS;
            }
            throw e;
        }
        if (response.status == 400 || response.status == 404 || response.status == 405 || response.status == 413) {
            batchesAvoidedUntil = System.nanoTime() + AVOIDANCE_NANOS;
        }
        return response;
    }

    boolean isGatewayOlder() {
        return !isGatewayMarked;
    }

    /** Returns the exception that makes {@link #retry} repeat a step, or throws if the response needs an operator. */
    IOException unexpected(Response response) throws DeviceException {
        if (!Objects.equals(sentToken, options.token)) {
            return new IOException(response + ", before the token was changed");
        }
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
        String local = localTrouble;
        return local != null ? local : trouble;
    }

    /** Backs off after a number of failures of the device's own storage. */
    void awaitStorage(Throwable cause, long count) {
        String description = "waiting for the device's storage: " + cause;
        LOG.log(count == 1 ? Level.WARNING : Level.FINE, "{0}", description);
        pause(description, backoffMillis(count));
    }

    /** Waits for a local cause, which {@link #trouble} describes until {@link #clearLocalTrouble}. Throws {@link Stopped} if ended. */
    void pause(String description, long millis) {
        localTrouble = description;
        try {
            if (!closed.await(millis, TimeUnit.MILLISECONDS)) {
                return;
            }
        } catch (InterruptedException e) {
            Thread.currentThread().interrupt();
        }
        throw new Stopped();
    }

    void clearLocalTrouble() {
        localTrouble = null;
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
        return retryAfterMillis + backoffMillis(rounds);
    }

    private long backoffMillis(long rounds) {
        long ceiling = Math.min(options.backoffFirstMillis << Math.min(rounds - 1, 30), options.backoffMaxMillis);
        return ceiling - (long) (random.nextDouble() * ceiling / 2);
    }

    private void backOff(IOException cause) throws InterruptedException {
        int count = options.addresses.size();
        trouble = options.addresses.get(address) + ": " + cause;
        LOG.log(failures == 0 ? Level.INFO : Level.FINE, "retrying after {0}", trouble);
        nextAddress();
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

    private void nextAddress() {
        address = (address + 1) % options.addresses.size();
        isAddressProven = false;
    }

    private boolean isGateways(Response response) {
        return response.isMarked() || (!isGatewayMarked && response.resemblesOlderGateway());
    }

    private Response requireGateways(Response response) throws IOException {
        if (!isGateways(response)) {
            isAddressProven = false;
            if (response.stream != null) {
                response.stream.close();
            }
            throw new ForeignResponseException(response);
        }
        if (!response.isComplete) {
            throw new IOException("the response with status " + response.status + " is incomplete");
        }
        return response;
    }

    /** Asks again without streaming, because HttpURLConnection hides who sent a 401. The route authenticates first, and changes nothing. */
    private Response confirmUnauthorized(Response hidden) {
        try {
            Response second = exchange("GET", devicePath("/messages/0/body"), NO_HEADERS, null, 0);
            if (second.stream != null) {
                second.stream.close();
            }
            return second.status == 401 ? second : hidden;
        } catch (IOException e) {
            return hidden;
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
            Response response = transfer(connection, body);
            if (mayCloseUnannounced(response)) {
                discardIdleConnection();
            }
            return response;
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

    /** Returns whether a forward proxy has left open if it keeps the connection. Tinyproxy then closes it, perhaps after the next put. */
    private boolean mayCloseUnannounced(Response response) {
        boolean isForwarded = options.proxy.type() == Proxy.Type.HTTP && options.addresses.get(address).startsWith("http:");
        boolean isAnnounced = response.header("Connection") != null || response.header("Proxy-Connection") != null;
        return isForwarded && !isAnnounced && response.stream == null;
    }

    /** Takes the last connection out of HttpURLConnection's pool, and closes it. The JDK pools it even after "Connection: close". */
    private void discardIdleConnection() {
        try {
            HttpURLConnection idle = open("/");
            idle.connect();
            idle.disconnect();
        } catch (IOException e) {
            LOG.log(Level.FINE, "the proxy has already closed the connection", e);
        }
    }

    private HttpURLConnection open(String path) throws IOException {
        // A system proxy or the target of a redirect would get the token without being listed.
        URI uri = URI.create(options.addresses.get(address) + path);
        HttpURLConnection connection = (HttpURLConnection) uri.toURL().openConnection(options.proxy);
        connection.setInstanceFollowRedirects(false);
        connection.setUseCaches(false);
        connection.setConnectTimeout(options.timeoutMillis);
        return connection;
    }

    private HttpURLConnection configure(String path, Map<String, String> headers, int waitSeconds) throws IOException {
        HttpURLConnection connection = open(path);
        connection.setReadTimeout(options.timeoutMillis + waitSeconds * 1_000);
        if (options.tls != null) {
            ((HttpsURLConnection) connection).setSSLSocketFactory(options.tls);
        }
        sentToken = options.token;
        if (sentToken != null) {
            connection.setRequestProperty("Authorization", "Bearer " + sentToken);
        }
        connection.setRequestProperty("Accept", "*/*");
        connection.setRequestProperty("Accept-Encoding", "identity");
        for (Map.Entry<String, String> header : headers.entrySet()) {
            connection.setRequestProperty(header.getKey(), header.getValue());
        }
        return connection;
    }

    private Response transfer(HttpURLConnection connection, byte[] body) throws IOException {
        // The gateway reads any batch to its end, and some proxies delay "100 Continue" by seconds.
        boolean isBatch = Batch.MEDIA_TYPE.equals(connection.getRequestProperty("Content-Type"));
        boolean expectsContinue = body != null && body.length > EXPECT_BYTES && !isBatch;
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
                return earlyRefusal(connection);
            }
        }
        return new Response(connection, waiter, options.timeoutMillis);
    }

    /** Returns the response that came instead of "100 Continue". */
    private static Response earlyRefusal(HttpURLConnection connection) throws IOException {
        int status = connection.getResponseCode();
        // Reading the headers would otherwise send the request again.
        connection.setDoInput(false);
        Response refusal = new Response(status, connection.getHeaderFields());
        connection.disconnect();
        return refusal;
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
