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
    /** The size of a message besides its data, as the gateway counts it. */
    private static final int ITEM_BYTES = 300;

    final Pace pace = new Pace();
    private final Link link;
    /** Null until the gateway has stated it. */
    private Boolean mayCompress;
    /** The size of the latest request, or -1 for a poll, and when it began. */
    private int sentBytes;
    private long sentAt;
    private long longPollAvoidedUntil = System.nanoTime();

    Exchanger(Link link) {
        this.link = link;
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
            response = link.exchangeBatch(query, headers, compressed == null ? plain : compressed, 0);
        } catch (IOException e) {
            pace.onBrokenExchange();
            throw e;
        }
        if (response.header("Accept-Encoding") != null) {
            mayCompress = response.header("Accept-Encoding").equals("gzip");
        }
        sentBytes = plain.length;
        sentAt = began;
        if (response.status == 408) {
            pace.onBrokenExchange();
        }
        return response;
    }

    /** Waits for one message. The gateway cannot know whether the device is still there, so it should commit no more to it. */
    Response poll(DeviceOptions options) throws IOException, DeviceException {
        long began = System.nanoTime();
        sentBytes = -1;
        int seconds = options.hasPollSeconds || began - longPollAvoidedUntil < 0 ? options.pollSeconds : LONG_POLL_SECONDS;
        try {
            return link.exchangeBatch("messages=1&wait=" + seconds, new HashMap<>(), Link.NO_BODY, Math.min(seconds, SILENCE_SECONDS_MAX));
        } catch (IOException e) {
            if (System.nanoTime() - began > TimeUnit.SECONDS.toNanos(options.pollSeconds)) {
                longPollAvoidedUntil = System.nanoTime() + Link.AVOIDANCE_NANOS;
            }
            throw e;
        }
    }

    /** Returns the items of the latest response. */
    List<Response> items(Response response) throws IOException, DeviceException {
        if (response.status != 200 && response.status != 204) {
            throw link.unexpected(response);
        }
        List<Response> items = Batch.decode(response);
        if (sentBytes >= 0) {
            long size = sentBytes;
            for (Response item : items) {
                size += item.body.length + ITEM_BYTES;
            }
            pace.onExchange(size, System.nanoTime() - sentAt);
        }
        return items;
    }
}
