package mqe.device;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.HttpURLConnection;
import java.nio.charset.StandardCharsets;
import java.util.Collections;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.regex.Pattern;

/** An HTTP response. A download has a stream instead of a body. */
final class Response {
    /** MQ's longest message, after a conversion to UTF-8 that triples its length. */
    static final int BODY_BYTES_MAX = 300 * 1024 * 1024;
    private static final int ERROR_BYTES_MAX = 500;
    private static final Pattern REASON = Pattern.compile("[{,]\\s*\"reason\"\\s*:\\s*\\d");
    private static final Pattern ERROR = Pattern.compile("(?s)\\s*\\{(.*,)?\\s*\"error\"\\s*:\\s*\".*\\}\\s*");
    private static final Pattern JSON = Pattern.compile("(?i)\\s*application/json\\s*(;.*)?");

    final int status;
    final byte[] body;
    final BodyStream stream;
    /** False if the response was cut off, which HttpURLConnection does not report. */
    final boolean isComplete;
    /** Whether the request was HEAD, or HttpURLConnection has discarded the body. */
    private final boolean isBodyHidden;
    private final Map<String, String> headers = new TreeMap<>(String.CASE_INSENSITIVE_ORDER);

    /** Creates a response of which only the status is available. */
    Response(int status) {
        this(status, Collections.<String, List<String>>emptyMap());
    }

    /** Creates a response whose body is not available. */
    Response(int status, Map<String, List<String>> fields) {
        this.status = status;
        body = new byte[0];
        stream = null;
        isComplete = true;
        isBodyHidden = true;
        setHeaders(fields);
    }

    /** Creates the response that an item of a batch stands for. */
    Response(int status, Map<String, String> itemHeaders, byte[] body) {
        this.status = status;
        this.body = body;
        stream = null;
        isComplete = true;
        isBodyHidden = false;
        headers.putAll(itemHeaders);
    }

    /** Reads a response. */
    Response(HttpURLConnection connection, Waiter waiter, int timeoutMillis) throws IOException {
        status = connection.getResponseCode();
        isBodyHidden = connection.getRequestMethod().equals("HEAD");
        setHeaders(connection.getHeaderFields());
        if ((status == 200 || status == 206) && header("Mq-Sha256") != null && connection.getRequestMethod().equals("GET")) {
            body = new byte[0];
            stream = new BodyStream(connection, number("Content-Length"), waiter, timeoutMillis);
            isComplete = true;
            return;
        }
        stream = null;
        if (status == 200 && Batch.MEDIA_TYPE.equals(header("Content-Type")) && number("Content-Length") < 0) {
            // This is a long poll, which closing the device must end. A batch marks its own end.
            body = readAll(connection.getInputStream(), waiter, connection.getReadTimeout());
            isComplete = true;
            return;
        }
        body = readAll(status < 400 ? connection.getInputStream() : connection.getErrorStream());
        boolean hasNoBody = status == 204 || status == 401 || isBodyHidden;
        boolean isChunked = "chunked".equalsIgnoreCase(header("Transfer-Encoding"));
        isComplete = hasNoBody || isChunked || number("Content-Length") == body.length;
    }

    /** Returns whether the response has the header that the gateway adds to all of its own. Older gateways lack it. */
    boolean isMarked() {
        return header("Mq-Gateway") != null;
    }

    /** Returns whether the response has the form of those from a gateway that does not mark them. */
    boolean resemblesOlderGateway() {
        if (status >= 400) {
            return isJson() && (isBodyHidden || ERROR.matcher(new String(body, StandardCharsets.UTF_8)).matches());
        }
        if (status == 200 || status == 206) {
            return header("Mq-Uid") != null;
        }
        return (status == 201 || status == 204) && (header("Content-Type") == null || isJson());
    }

    boolean isJson() {
        return JSON.matcher(String.valueOf(header("Content-Type"))).matches();
    }

    void setHeader(String name, String value) {
        headers.put(name, value);
    }

    String header(String name) {
        return headers.get(name);
    }

    /** Returns the value of a numeric header, or -1 if it is missing or invalid. */
    long number(String name) {
        String value = header(name);
        return value != null && value.matches("[0-9]{1,15}") ? Long.parseLong(value) : -1;
    }

    /** Returns whether the error has an MQ reason, which shows that it concerns the put and not the device. */
    boolean hasReason() {
        return REASON.matcher(errorText()).find();
    }

    @Override
    public String toString() {
        return ("HTTP " + status + " " + errorText()).trim();
    }

    private void setHeaders(Map<String, List<String>> fields) {
        for (Map.Entry<String, List<String>> field : fields.entrySet()) {
            if (field.getKey() != null) {
                headers.put(field.getKey(), field.getValue().get(0));
            }
        }
    }

    private String errorText() {
        int length = status < 400 ? 0 : Math.min(body.length, ERROR_BYTES_MAX);
        return new String(body, 0, length, StandardCharsets.UTF_8).replaceAll("\\p{Cntrl}", " ");
    }

    /** Leaves the stream open after a failure, because closing it would wait for the read. */
    private static byte[] readAll(InputStream in, Waiter waiter, int timeoutMillis) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        byte[] buffer = new byte[8192];
        for (int count = 0; count >= 0; count = waiter.await(() -> in.read(buffer), timeoutMillis)) {
            append(bytes, buffer, count);
        }
        in.close();
        return bytes.toByteArray();
    }

    private static void append(ByteArrayOutputStream bytes, byte[] buffer, int count) throws IOException {
        if (bytes.size() + count > BODY_BYTES_MAX) {
            throw new IOException("the response is longer than any message");
        }
        bytes.write(buffer, 0, count);
    }

    private static byte[] readAll(InputStream stream) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        if (stream != null) {
            try (InputStream in = stream) {
                byte[] buffer = new byte[8192];
                for (int count = in.read(buffer); count >= 0; count = in.read(buffer)) {
                    append(bytes, buffer, count);
                }
            }
        }
        return bytes.toByteArray();
    }
}
