package mqe.device;

import java.io.File;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.util.Collections;
import java.util.Map;
import java.util.UUID;

/** A received message. */
public final class Message {
    private final Response response;
    private final Map<String, String> properties;
    private final byte[] body;
    private final File file;

    /** Creates a message that has either a body or a file. */
    Message(Response response, byte[] body, File file) {
        this.response = response;
        this.body = body;
        this.file = file;
        properties = Collections.unmodifiableMap(Syntax.decodePairs(response.header("Mq-Properties")));
    }

    /**
     * Creates a message for a test of a handler, which the test can call within {@link Device#transaction}.
     *
     * @param body the data, which is copied
     * @param properties the properties
     * @param headers other fields by their HTTP names, such as {@code Mq-Queue} or {@code Mq-Reply-To}; {@code Mq-Uid} is random by default
     * @return a message without a {@link #file}
     */
    public static Message of(byte[] body, Map<String, String> properties, Map<String, String> headers) {
        Response response = new Response(200);
        response.setHeader("Mq-Uid", UUID.randomUUID().toString());
        response.setHeader("Mq-Properties", Syntax.encodePairs(properties));
        for (Map.Entry<String, String> header : headers.entrySet()) {
            response.setHeader(header.getKey(), header.getValue());
        }
        return new Message(response, body.clone(), null);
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
        return file == null ? body.clone() : readFile();
    }

    /**
     * Returns the data as text, which the gateway has converted to UTF-8.
     *
     * @return the text, with U+FFFD for invalid bytes
     */
    public String text() {
        return new String(file == null ? body : readFile(), StandardCharsets.UTF_8);
    }

    /**
     * Returns the file with the data, which requires {@link DeviceOptions#bodyFiles}.
     *
     * @return a file that the handler may move or copy, and that is deleted afterwards
     */
    public File file() {
        if (file == null) {
            throw new IllegalStateException("the message has no file; set DeviceOptions.bodyFiles(true)");
        }
        return file;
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
     * Returns the id that the members of an MQ message group, or the segments of a message, share.
     *
     * @return hexadecimal digits, or null
     */
    public String groupId() {
        return header("Mq-Group-Id");
    }

    /**
     * Returns the position in an MQ message group.
     *
     * @return a number from 1, or null if the message is in no group
     */
    public Integer groupSequence() {
        String value = header("Mq-Group-Sequence");
        return value == null ? null : Integer.valueOf(value);
    }

    /**
     * Returns whether the message is the last of its group.
     *
     * @return false if it is in no group
     */
    public boolean isLastInGroup() {
        return "true".equals(header("Mq-Group-Last"));
    }

    /**
     * Returns the position of a segment in its message.
     *
     * @return an offset in bytes, or null if the message is whole
     */
    public Integer segmentOffset() {
        String value = header("Mq-Segment-Offset");
        return value == null ? null : Integer.valueOf(value);
    }

    /**
     * Returns whether this is the last segment of its message.
     *
     * @return false if the message is whole
     */
    public boolean isLastSegment() {
        return "true".equals(header("Mq-Segment-Last"));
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

    /** Returns this message with the properties that were fetched separately. */
    Message withProperties(String encoded) {
        response.setHeader("Mq-Properties", encoded);
        return new Message(response, body, file);
    }

    boolean lacksProperties() {
        return header("Mq-Properties-Length") != null && header("Mq-Properties") == null;
    }

    /** Returns the body that came with the response, which is empty for a download. */
    byte[] responseBody() {
        return response.body;
    }

    boolean isExpired() {
        return "0".equals(header("Mq-Expiry"));
    }

    private byte[] readFile() {
        try {
            return DownloadDirectory.read(file);
        } catch (IOException e) {
            throw new IllegalStateException("cannot read the body; read it in the handler, before moving its file", e);
        }
    }
}
