package mqe.device;

import java.nio.charset.StandardCharsets;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.regex.Pattern;

/** A persistent message to send. An invalid value throws {@link IllegalArgumentException}. */
public final class OutgoingMessage {
    /** The gateway accepts 16 KiB of headers, but common proxies limit each to 8 KiB. */
    private static final int PROPERTY_BYTES_MAX = 8_000;
    private static final Pattern HEX_ID = Pattern.compile("([0-9A-Fa-f]{2}){1,24}");
    private static final Pattern MEDIA_TYPE = Pattern.compile("[!-~]{1,100}/[!-~][ -~]{0,150}");

    final byte[] body;
    final Map<String, String> headers = new LinkedHashMap<>();

    private OutgoingMessage(byte[] body, String contentType) {
        this.body = body;
        headers.put("Content-Type", contentType);
    }

    /**
     * Creates a message in MQ's text format.
     *
     * @param text the text
     * @return the message
     */
    public static OutgoingMessage text(String text) {
        return new OutgoingMessage(Syntax.unicode("the text", text).getBytes(StandardCharsets.UTF_8), "text/plain; charset=utf-8");
    }

    /**
     * Creates a binary message.
     *
     * @param body the data, which is copied
     * @return the message
     */
    public static OutgoingMessage bytes(byte[] body) {
        return new OutgoingMessage(body.clone(), "application/octet-stream");
    }

    /**
     * Sets a property, such as {@code traceparent}. All properties together may have 8,000 bytes when percent-encoded.
     *
     * @param name the name
     * @param value the value
     * @return this message
     */
    public OutgoingMessage property(String name, String value) {
        if (Syntax.unicode("a property's name", name).isEmpty()) {
            throw new IllegalArgumentException("a property's name must not be empty");
        }
        Map<String, String> properties = Syntax.decodePairs(headers.get("Mq-Properties"));
        properties.put(name, Syntax.unicode("the property " + name, value));
        String encoded = Syntax.encodePairs(properties);
        Syntax.range("the encoded length of the properties", encoded.length(), 0, PROPERTY_BYTES_MAX);
        return header("Mq-Properties", encoded);
    }

    /**
     * Sets the content type.
     *
     * @param type a media type, such as {@code application/json}
     * @return this message
     */
    public OutgoingMessage contentType(String type) {
        return header("Content-Type", Syntax.match(MEDIA_TYPE, type, "a content type must be TYPE/SUBTYPE in ASCII"));
    }

    /**
     * Makes the message a request.
     *
     * @param queue a queue of this device, or {@code QUEUE@QMGR}
     * @return this message
     */
    public OutgoingMessage replyTo(String queue) {
        return header("Mq-Reply-To", Syntax.queue(queue));
    }

    /**
     * Sets the correlation id.
     *
     * @param hex up to 24 bytes in hexadecimal
     * @return this message
     */
    public OutgoingMessage correlationId(String hex) {
        return header("Mq-Correlation-Id", Syntax.match(HEX_ID, hex, "a correlation id must be 1 to 24 bytes in hexadecimal"));
    }

    /**
     * Sets the MQ priority. The outbox is sent in order regardless.
     *
     * @param priority from 0 to 9
     * @return this message
     */
    public OutgoingMessage priority(int priority) {
        return header("Mq-Priority", Long.toString(Syntax.range("the priority", priority, 0, 9)));
    }

    /**
     * Sets the lifetime, which starts when the message reaches the gateway.
     *
     * @param seconds at least 1
     * @return this message
     */
    public OutgoingMessage expirySeconds(int seconds) {
        return header("Mq-Expiry", Long.toString(Syntax.range("the expiry", seconds, 1, Integer.MAX_VALUE)));
    }

    private OutgoingMessage header(String name, String value) {
        headers.put(name, value);
        return this;
    }
}
