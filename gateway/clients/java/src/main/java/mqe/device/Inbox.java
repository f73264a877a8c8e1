package mqe.device;

import java.io.File;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.HashMap;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Locale;
import java.util.Map;
import java.util.logging.Level;

/** Gets the next whole message: polls for it, resumes its download, and lets urgent messages overtake that. */
final class Inbox {
    /** The first mismatch can come from a power cut. The later ones are of bodies fetched from their start. */
    private static final int MISMATCHES_MAX = 3;

    private final DeviceOptions options;
    private final Database database;
    private final DownloadDirectory directory;
    private final Link link;
    private final AttemptMarker marker;
    /** The digests of the unfinished downloads, by uid. Each has overtaken the one before it. */
    private final Map<String, String> unfinished = new LinkedHashMap<>();
    /** The count for the latest digest that had any. */
    private final Map<String, Integer> mismatches = new HashMap<>();
    private Download download;
    private boolean isOvertakingDue;
    /** The digest of a download whose uid the gateway no longer knows. */
    private String orphan;

    /** A message to settle. It lacks its body if that is corrupt or not needed. */
    static final class Delivery {
        final Message message;
        final String digest;
        final boolean isCorrupt;

        Delivery(Message message, String digest, boolean isCorrupt) {
            this.message = message;
            this.digest = digest;
            this.isCorrupt = isCorrupt;
        }
    }

    Inbox(DeviceOptions options, Database database, DownloadDirectory directory, Link link, AttemptMarker marker) {
        this.options = options;
        this.database = database;
        this.directory = directory;
        this.link = link;
        this.marker = marker;
    }

    /** Polls, or downloads for one turn. Returns null if no message is complete yet. */
    Delivery next() throws IOException, DeviceException {
        boolean pollsUrgent = isOvertakingDue && !unfinished.isEmpty();
        // After a failure the download goes first, so that a failing poll cannot starve it.
        isOvertakingDue = false;
        Delivery delivery = pollsUrgent ? pollUrgent() : null;
        if (delivery == null && download == null) {
            delivery = unfinished.isEmpty() ? poll() : resume();
        }
        if (delivery == null && download != null) {
            delivery = advance();
        }
        isOvertakingDue = options.overtaking;
        return delivery;
    }

    /** Returns whether no download has to be resumed or cleared away. */
    boolean isIdle() throws StorageException {
        return download == null && unfinished.isEmpty() && directory.digests().isEmpty();
    }

    /** Returns the delivery of a message that has its body. */
    Delivery shortDelivery(Response response) throws IOException, StorageException {
        Message message = parse(response);
        String digest = DownloadDirectory.SHORT;
        return new Delivery(options.bodyFiles ? new Message(response, null, directory.file(digest)) : message, digest, false);
    }

    /** Fetches the properties that were too long for a header. Returns null if the gateway no longer has the message. */
    Message fetchProperties(Delivery delivery) throws IOException, DeviceException {
        String uid = delivery.message.uid();
        Response response = link.request("GET", "/messages/" + Syntax.encode(uid) + "/properties", Link.NO_HEADERS, null);
        if (response.status == 404) {
            // After a move, the same body arrives with another uid.
            return null;
        }
        if (response.status == 410) {
            discard(delivery.digest);
            return null;
        }
        if (response.status != 200 || !uid.equals(response.header("Mq-Uid"))) {
            throw link.unexpected(response);
        }
        try {
            return delivery.message.withProperties(new String(response.body, StandardCharsets.UTF_8));
        } catch (IllegalArgumentException e) {
            throw new IOException("the response has invalid properties", e);
        }
    }

    /**
     * Provides the message's file for a call of the handler, which may have moved it in an earlier call.
     * Returns false if the body must be downloaded again, which the next turn does.
     */
    boolean provideFile(Delivery delivery) throws StorageException {
        if (!options.bodyFiles) {
            return true;
        }
        if (delivery.digest.equals(DownloadDirectory.SHORT)) {
            directory.writeShort(delivery.message.responseBody());
            return true;
        }
        if (directory.file(delivery.digest).exists()) {
            return true;
        }
        close();
        unfinished.put(delivery.message.uid(), delivery.digest);
        return false;
    }

    /** Deletes a body, unless an unfinished download has the same one. */
    void discard(String digest) {
        if (!unfinished.containsValue(digest)) {
            directory.remove(digest);
        }
    }

    /** Closes the current response. The next turn resumes it. */
    void close() {
        if (download != null) {
            download.response.stream.close();
            download = null;
        }
    }

    private Delivery poll() throws IOException, DeviceException {
        List<String> digests = directory.digests();
        String newest = digests.isEmpty() ? null : digests.get(0);
        String digest = digests.contains(orphan) ? orphan : newest;
        Response response = get("/messages/next?wait=" + options.pollSeconds, digest, options.pollSeconds);
        if (response == null) {
            return null;
        }
        if (response.status == 204) {
            directory.remove(DownloadDirectory.SHORT);
            directory.removeAll(digests);
            return null;
        }
        return accept(response, digest);
    }

    private Delivery pollUrgent() throws IOException, DeviceException {
        Response response = link.get("/messages/next?wait=0&overtake=" + Syntax.encode(latestUid()), Link.NO_HEADERS, 0);
        if (response.stream != null && unfinished.containsKey(response.header("Mq-Uid"))) {
            response.stream.close();
            return null;
        }
        return response.status == 204 ? null : accept(response, null);
    }

    private Delivery resume() throws IOException, DeviceException {
        String uid = latestUid();
        String digest = unfinished.get(uid);
        Response response = get("/messages/" + Syntax.encode(uid) + "/body", digest, 0);
        if (response == null) {
            return null;
        }
        if (response.status == 404) {
            // After a move, the same body arrives with another uid.
            orphan = unfinished.remove(uid);
            return null;
        }
        if (response.status == 410) {
            Link.LOG.log(Level.INFO, "the download of {0} was withdrawn: {1}", new Object[] {uid, response});
            discard(unfinished.remove(uid));
            return null;
        }
        return accept(response, digest);
    }

    /** Requests what a file lacks. Returns null if the file was unusable and is deleted. */
    private Response get(String path, String digest, int waitSeconds) throws IOException, DeviceException {
        long size = digest == null ? 0 : directory.file(digest).length();
        Map<String, String> headers = new HashMap<>();
        if (size > 0) {
            // Repeat the last byte, because the range after a complete file would be refused.
            headers.put("Range", "bytes=" + (size - 1) + "-");
            headers.put("If-Range", '"' + digest + '"');
        }
        Response response = link.get(path, headers, waitSeconds);
        if (size > 0 && (response.status == 412 || response.status == 416)) {
            directory.remove(digest);
            return null;
        }
        return response;
    }

    private Delivery accept(Response response, String requested) throws IOException, DeviceException {
        try {
            if ((response.stream == null && response.status != 200) || response.header("Mq-Uid") == null) {
                throw link.unexpected(response);
            }
            Message message = parse(response);
            String digest = response.stream == null ? DownloadDirectory.SHORT : digest(response);
            String earlier = unfinished.remove(message.uid());
            if (earlier != null && !earlier.equals(digest)) {
                discard(earlier);
            }
            // The lookup only saves a download. The receiver repeats it, and can hold the message if the database is busy.
            if (message.isExpired() || (response.stream != null && database.isHandled(message.uid()))) {
                return new Delivery(message, digest, false);
            }
            if (response.stream == null) {
                return shortDelivery(response);
            }
            start(response, digest, requested);
            return null;
        } finally {
            if (response.stream != null && (download == null || download.response != response)) {
                response.stream.close();
            }
        }
    }

    private void start(Response response, String digest, String requested) throws IOException, StorageException {
        close();
        unfinished.put(response.header("Mq-Uid"), digest);
        if (unfinished.size() > DownloadDirectory.FILES_MAX) {
            unfinished.remove(unfinished.keySet().iterator().next());
        }
        // If the request did not name a file that exists, the next turn asks for the rest of that file.
        if (digest.equals(requested) || directory.file(digest).length() == 0) {
            download = new Download(response, digest, directory);
        }
    }

    private Delivery advance() throws IOException, StorageException {
        Download current = download;
        try {
            return current.advance(options.turnMillis) ? verify(current) : null;
        } finally {
            if (current.hasEnded()) {
                close();
            }
        }
    }

    private Delivery verify(Download complete) throws IOException, StorageException {
        Message message = parse(complete.response);
        Integer earlier = mismatches.remove(complete.digest);
        boolean isIntact = complete.isIntact();
        if (!isIntact) {
            Link.LOG.log(Level.WARNING, "the download of {0} does not match its digest", message.uid());
            directory.remove(complete.digest);
            int count = earlier == null ? 1 : earlier + 1;
            if (count < MISMATCHES_MAX) {
                mismatches.clear();
                mismatches.put(complete.digest, count);
                return null;
            }
        }
        unfinished.remove(message.uid());
        return new Delivery(isIntact ? withBody(complete) : message, complete.digest, !isIntact);
    }

    private Message withBody(Download complete) throws StorageException {
        File file = directory.file(complete.digest);
        if (options.bodyFiles) {
            return new Message(complete.response, null, file);
        }
        // The body may not fit into memory.
        marker.begin(complete.response.header("Mq-Uid"));
        try {
            Message message = new Message(complete.response, DownloadDirectory.read(file), null);
            marker.end();
            return message;
        } catch (IOException e) {
            marker.end();
            throw directory.failure(e);
        }
    }

    private String latestUid() {
        return new ArrayList<>(unfinished.keySet()).get(unfinished.size() - 1);
    }

    private static Message parse(Response response) throws IOException {
        try {
            return new Message(response, response.body, null);
        } catch (IllegalArgumentException e) {
            throw new IOException("the response has invalid properties", e);
        }
    }

    private static String digest(Response response) throws IOException {
        String digest = response.header("Mq-Sha256").toLowerCase(Locale.ROOT);
        if (!DownloadDirectory.DIGEST.matcher(digest).matches()) {
            throw new IOException("the response has an invalid Mq-Sha256");
        }
        return digest;
    }
}
