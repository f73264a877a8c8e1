package mqe.device;

import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.LinkedHashMap;
import java.util.List;
import java.util.Map;
import java.util.concurrent.Semaphore;
import java.util.logging.Level;

/** Sends the outbox in order, in batches if the gateway has them. */
final class Sender {
    private static final byte[] APPLIED = "applied".getBytes(StandardCharsets.UTF_8);

    private final Database database;
    private final Outbox outbox;
    private final RestoreGuard guard;
    private final Link link;
    private final Exchanger exchanger;
    private final Semaphore wakeUps = new Semaphore(0);
    /** Whether the first entry must be repeated, which nothing passes. */
    private boolean hasHeldEntry;
    private long conflictingResult;

    /** An entry on its way to the gateway. */
    private static final class Attempt {
        final OutboxEntry entry;
        final Map<String, String> headers;

        Attempt(OutboxEntry entry, long incarnation, long sequence) {
            this.entry = entry;
            headers = new LinkedHashMap<>(entry.headers);
            if (!entry.isResult) {
                headers.put("Mq-Incarnation", Long.toString(incarnation));
                headers.put("Mq-Sequence", Long.toString(sequence));
            }
        }
    }

    Sender(Database database, Outbox outbox, RestoreGuard guard, Link link) {
        this.database = database;
        this.outbox = outbox;
        this.guard = guard;
        this.link = link;
        exchanger = new Exchanger(link);
    }

    /** Sends until the link is closed, or until the outbox is empty if {@code untilEmpty} is set. Returns whether it is empty. */
    boolean run(boolean untilEmpty) throws DeviceException, InterruptedException {
        while (true) {
            wakeUps.drainPermits();
            Boolean found = link.retry(this::sendFirst);
            if (found == null || (!found && untilEmpty)) {
                return found != null;
            }
            if (!found) {
                wakeUps.acquire();
            }
        }
    }

    /** Makes the sender check its link and the outbox. */
    void wake() {
        if (wakeUps.availablePermits() == 0) {
            wakeUps.release();
        }
    }

    /** Returns false if the outbox is empty. */
    private boolean sendFirst() throws IOException, DeviceException {
        guard.coverStart(link);
        List<Long> sizes = outbox.pendingSizes(hasHeldEntry ? 1 : exchanger.putsMax());
        boolean isBatch = !sizes.isEmpty() && sizes.get(0) <= Pace.BYTES_MAX && link.hasBatches();
        List<Attempt> attempts = begin(isBatch ? countThatFits(sizes) : 1);
        if (attempts.isEmpty()) {
            return false;
        }
        List<Response> responses = isBatch ? exchange(attempts) : Collections.singletonList(post(attempts.get(0)));
        List<OutboxEntry> sent = new ArrayList<>();
        hasHeldEntry = true;
        try {
            for (int i = 0; i < attempts.size(); i++) {
                if (isAccepted(attempts.get(i), responses.get(i))) {
                    sent.add(attempts.get(i).entry);
                }
            }
        } finally {
            outbox.markSent(sent);
        }
        hasHeldEntry = false;
        return true;
    }

    private int countThatFits(List<Long> sizes) {
        int count = 1;
        for (long total = sizes.get(0); count < sizes.size() && total + sizes.get(count) <= exchanger.pace.bytes(); count++) {
            total += sizes.get(count);
        }
        return count;
    }

    /** Numbers the oldest entries. A result needs no number, because repeating it changes nothing. */
    private List<Attempt> begin(int count) throws IOException, DeviceException {
        List<Attempt> attempts = new ArrayList<>();
        List<OutboxEntry> entries = outbox.pending(count);
        if (entries.isEmpty()) {
            return attempts;
        }
        guard.coverEntry(link, entries.get(entries.size() - 1));
        long incarnation = Database.number(database.state("incarnation"));
        if (incarnation == 0 && (entries.size() > 1 || !entries.get(0).isResult)) {
            guard.startNumbering(link);
            return begin(count);
        }
        for (long sequence : outbox.assignSequences(entries)) {
            attempts.add(new Attempt(entries.get(attempts.size()), incarnation, sequence));
        }
        return attempts;
    }

    private Response post(Attempt attempt) throws IOException, DeviceException {
        OutboxEntry entry = attempt.entry;
        return link.request("POST", (entry.isResult ? "/results/" : "/queues/") + Syntax.encode(entry.target), attempt.headers, entry.body);
    }

    private List<Response> exchange(List<Attempt> attempts) throws IOException, DeviceException {
        Batch batch = new Batch();
        for (Attempt attempt : attempts) {
            Map<String, String> headers = new LinkedHashMap<>(attempt.headers);
            headers.put(attempt.entry.isResult ? "mq-message-id" : "queue", attempt.entry.target);
            batch.add(attempt.entry.isResult ? "result" : "put", headers, attempt.entry.body);
        }
        List<Response> outcomes = exchanger.items(exchanger.send(batch, false, null));
        if (outcomes.size() != attempts.size()) {
            throw new IOException("the batch has " + outcomes.size() + " outcomes for " + attempts.size() + " entries");
        }
        return outcomes;
    }

    /** Returns false for an entry that is refused for good, and throws for one that must be repeated. */
    private boolean isAccepted(Attempt attempt, Response response) throws IOException, DeviceException {
        OutboxEntry entry = attempt.entry;
        if (response.status == 409 && !entry.isResult) {
            // A gateway that was itself restored also responds with 409. A checkpoint then discards the incarnation.
            guard.checkpoint(link);
            if (Database.number(database.state("incarnation")) != 0) {
                throw guard.stop(response.toString());
            }
        }
        // A genuine repeat is of the latest puts, which the gateway can always verify.
        String repeat = response.header("Mq-Repeat");
        if (repeat != null && (entry.sequence == 0 || !repeat.equals("verified"))) {
            throw guard.stop("the gateway already has put number " + attempt.headers.get("Mq-Sequence"));
        }
        if (response.status == (entry.isResult ? 204 : 201)) {
            return true;
        }
        if (!isRefusal(entry, response)) {
            throw link.unexpected(response);
        }
        outbox.markRefused(entry, response.toString());
        Link.LOG.log(Level.WARNING, "the gateway refused an entry for {0}, which Device.refused() lists: {1}",
                new Object[] {entry.target, response});
        return false;
    }

    private boolean isRefusal(OutboxEntry entry, Response response) {
        switch (response.status) {
            case 400:
            case 413:
            case 422:
                return true;
            case 403:
                return response.hasReason();
            case 404:
                return entry.isResult;
            case 409:
                // This refuses a failure after a success, but can also be the temporary effect of another login.
                boolean isRepeated = conflictingResult == entry.id();
                conflictingResult = entry.id();
                return entry.isResult && isRepeated && !Arrays.equals(entry.body(), APPLIED);
            default:
                return false;
        }
    }
}
