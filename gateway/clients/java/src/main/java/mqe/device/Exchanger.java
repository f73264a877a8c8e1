package mqe.device;

import java.io.IOException;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.TimeUnit;

/** One thread's requests to the route for batches (http-batches.md). */
final class Exchanger {
    private static final int LONG_POLL_SECONDS = 180;
    /** The gateway sends something at least this often during a poll. */
    private static final int SILENCE_SECONDS_MAX = 30;
    /** How long the device does without the route or the long poll that something on its way has refused. */
    private static final long AVOIDANCE_NANOS = TimeUnit.MINUTES.toNanos(10);

    final Pace pace = new Pace();
    private final Link link;
    /** Null until the gateway has stated it. */
    private Boolean mayCompress;
    private long routeAvoidedUntil = System.nanoTime();
    private long longPollAvoidedUntil = System.nanoTime();

    Exchanger(Link link) {
        this.link = link;
    }

    boolean isUsable() throws IOException, DeviceException {
        link.probe();
        return link.hasBatches() && System.nanoTime() - routeAvoidedUntil >= 0;
    }

    /** Returns the number of puts for the next batch. The first response says whether later batches may be compressed. */
    int putsMax() {
        return mayCompress == null ? 1 : pace.puts();
    }

    /** Sends a batch without waiting for messages. {@code checkpoint} may be null. */
    Response send(Batch batch, boolean fetches, String checkpoint) throws IOException, DeviceException {
        Map<String, String> headers = new HashMap<>();
        if (checkpoint != null) {
            headers.put("Mq-Checkpoint", checkpoint);
        }
        byte[] plain = batch.encode();
        byte[] compressed = Boolean.TRUE.equals(mayCompress) ? Batch.compress(plain) : null;
        if (compressed != null) {
            headers.put("Content-Encoding", "gzip");
        }
        String query = fetches ? "messages=" + pace.messages() + "&bytes=" + pace.bytes() : "messages=0";
        long began = System.nanoTime();
        Response response;
        try {
            response = request(query, headers, compressed == null ? plain : compressed, 0);
        } catch (IOException e) {
            pace.onBrokenExchange();
            throw e;
        }
        if (response.header("Accept-Encoding") != null) {
            mayCompress = response.header("Accept-Encoding").equals("gzip");
        }
        if (isSuccess(response)) {
            pace.onExchange(System.nanoTime() - began);
        } else if (response.status == 408) {
            pace.onBrokenExchange();
        }
        return response;
    }

    /** Waits for one message. The gateway cannot know whether the device is still there, so it should commit no more to it. */
    Response poll(DeviceOptions options) throws IOException, DeviceException {
        long began = System.nanoTime();
        int seconds = options.hasPollSeconds || began - longPollAvoidedUntil < 0 ? options.pollSeconds : LONG_POLL_SECONDS;
        try {
            return request("messages=1&wait=" + seconds, new HashMap<>(), Link.NO_BODY, Math.min(seconds, SILENCE_SECONDS_MAX));
        } catch (IOException e) {
            if (System.nanoTime() - began > TimeUnit.SECONDS.toNanos(options.pollSeconds)) {
                longPollAvoidedUntil = System.nanoTime() + AVOIDANCE_NANOS;
            }
            throw e;
        }
    }

    List<Response> items(Response response) throws IOException, DeviceException {
        if (!isSuccess(response)) {
            throw link.unexpected(response);
        }
        return Batch.decode(response);
    }

    private Response request(String query, Map<String, String> headers, byte[] body, int waitSeconds) throws IOException, DeviceException {
        headers.put("Accept-Encoding", "gzip");
        headers.put("Content-Type", Batch.MEDIA_TYPE);
        Response response;
        try {
            response = link.request("POST", "/exchange?" + query, headers, body, waitSeconds);
        } catch (ForeignResponseException e) {
            // A firewall may know only the older routes.
            if (e.wasIntercepted) {
                routeAvoidedUntil = System.nanoTime() + AVOIDANCE_NANOS;
            }
            throw e;
        }
        if (response.status == 400 || response.status == 404 || response.status == 405 || response.status == 413) {
            routeAvoidedUntil = System.nanoTime() + AVOIDANCE_NANOS;
        }
        return response;
    }

    private static boolean isSuccess(Response response) {
        return response.status == 200 || response.status == 204;
    }
}
