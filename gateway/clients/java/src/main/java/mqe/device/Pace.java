package mqe.device;

import java.util.concurrent.TimeUnit;

/** Sizes batches for the link and for the handler. */
final class Pace {
    /** The gateway can verify the repeats of this many puts. */
    static final int PUTS_MAX = 64;
    static final int BYTES_MAX = 128 * 1024;

    private static final int MESSAGES_MAX = 100;
    private static final double SHARE_MIN = 1.0 / 256;
    /** A message that the device holds cannot be cancelled, and nothing can overtake it. */
    private static final long HOLD_NANOS_MIN = TimeUnit.SECONDS.toNanos(1);
    private static final long HOLD_NANOS_MAX = TimeUnit.SECONDS.toNanos(10);
    /** The handlers of a batch may take this many times as long as its exchange. */
    private static final int HOLD_EXCHANGES = 4;
    /** Puts and urgent messages wait for an exchange, so it should take no longer, or four round trips. */
    private static final long EXCHANGE_NANOS = TimeUnit.SECONDS.toNanos(2);
    private static final int EXCHANGE_ROUND_TRIPS = 4;
    private static final int FIRST_BYTES = 16 * 1024;

    /** The fraction of a full batch that the link is trusted with. */
    private double share = 1;
    private double bytesInTime = FIRST_BYTES;
    private long roundTripNanos = Long.MAX_VALUE;
    private long exchangeNanos;
    private long handlerNanos = Long.MAX_VALUE;
    private int usableMessages = MESSAGES_MAX;

    int messages() {
        long byLinkAndHandler = Math.min((long) (MESSAGES_MAX * share), holdNanos() / handlerNanos);
        return (int) Math.max(1, Math.min(byLinkAndHandler, usableMessages));
    }

    int puts() {
        return Math.max(1, (int) (PUTS_MAX * share));
    }

    int bytes() {
        return (int) Math.min(BYTES_MAX * share, bytesInTime);
    }

    long holdNanos() {
        return Math.min(Math.max(HOLD_EXCHANGES * exchangeNanos, HOLD_NANOS_MIN), HOLD_NANOS_MAX);
    }

    void onExchange(long size, long nanos) {
        roundTripNanos = Math.min(roundTripNanos, nanos);
        long target = Math.max(EXCHANGE_NANOS, EXCHANGE_ROUND_TRIPS * roundTripNanos);
        double inTime = (double) size * target / Math.max(nanos, 1);
        // A small exchange shows only the round trip.
        bytesInTime = nanos > target / 2 ? inTime : Math.max(inTime, FIRST_BYTES);
        exchangeNanos = nanos;
        share = Math.min(share * 2, 1);
    }

    void onBrokenExchange() {
        share = Math.max(share / 4, SHARE_MIN);
    }

    void onHandled(int count, long nanos, boolean isWholeBatch) {
        handlerNanos = Math.max(nanos / count, 1);
        // The rest of a batch is sent again after each message that the handler declines.
        usableMessages = Math.min(2 * (isWholeBatch ? usableMessages : count), MESSAGES_MAX);
    }
}
