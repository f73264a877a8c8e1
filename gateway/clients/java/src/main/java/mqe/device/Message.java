package mqe.device;

import java.nio.charset.StandardCharsets;
import java.util.Collections;
import java.util.Map;

/** A received message. */
public final class Message {
    private final Response response;
    private final Map<String, String> properties;

    Message(Response response) {
        this.response = response;
        properties = Collections.unmodifiableMap(Syntax.decodePairs(response.header("Mq-Properties")));
    }

    /**
     * Returns the identity of the message.
     *
     * @return a value that is the same in every delivery
     */
    public String uid() {
        return header("Mq-Uid");
    }

    /**
     * Returns the queue at the device.
     *
     * @return the queue's name
     */
    public String queue() {
        return header("Mq-Queue");
    }

    /**
     * Returns the data.
     *
     * @return a copy of the bytes
     */
    public byte[] body() {
        return response.body.clone();
    }

    /**
     * Returns the data as text, which the gateway has converted to UTF-8.
     *
     * @return the text, with U+FFFD for invalid bytes
     */
    public String text() {
        return new String(response.body, StandardCharsets.UTF_8);
    }

    /**
     * Returns the properties.
     *
     * @return an unmodifiable map, with the last value of a repeated name
     */
    public Map<String, String> properties() {
        return properties;
    }

    /**
     * Returns the address for a reply.
     *
     * @return {@code QUEUE@QMGR}, or null if the sender expects no reply
     */
    public String replyTo() {
        return header("Mq-Reply-To");
    }

    /**
     * Returns the correlation id.
     *
     * @return hexadecimal digits, or null
     */
    public String correlationId() {
        return header("Mq-Correlation-Id");
    }

    /**
     * Returns the MsgId.
     *
     * @return 48 hexadecimal digits, or null
     */
    public String messageId() {
        return header("Mq-Message-Id");
    }

    /**
     * Returns whether the sender asks for a result.
     *
     * @return true if {@link Transaction#reportApplied} or {@link Transaction#reportFailed} is expected
     */
    public boolean wantsResult() {
        return messageId() != null && "true".equalsIgnoreCase(properties.get("mqe_result"));
    }

    /**
     * Returns another field, such as {@code Content-Type}, {@code Mq-Priority} or {@code Mq-Expiry}.
     *
     * @param name the name of the HTTP header, in any case
     * @return the value, or null
     */
    public String header(String name) {
        return response.header(name);
    }
}
