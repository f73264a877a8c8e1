package mqe.device;

import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.net.HttpURLConnection;
import java.nio.charset.StandardCharsets;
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

    final int status;
    final byte[] body;
    final BodyStream stream;
    private final Map<String, String> headers = new TreeMap<>(String.CASE_INSENSITIVE_ORDER);

    /** Creates a response of which only the status is available. */
    Response(int status) {
        this.status = status;
        body = new byte[0];
        stream = null;
    }

    /** Reads a response. HttpURLConnection does not report one that was cut off, so this checks its length. */
    Response(HttpURLConnection connection, Waiter waiter, int timeoutMillis) throws IOException {
        status = connection.getResponseCode();
        for (Map.Entry<String, List<String>> field : connection.getHeaderFields().entrySet()) {
            if (field.getKey() != null) {
                headers.put(field.getKey(), field.getValue().get(0));
            }
        }
        if ((status == 200 || status == 206) && header("Mq-Sha256") != null && connection.getRequestMethod().equals("GET")) {
            body = new byte[0];
            stream = new BodyStream(connection, number("Content-Length"), waiter, timeoutMillis);
            return;
        }
        stream = null;
        body = readAll(status < 400 ? connection.getInputStream() : connection.getErrorStream());
        boolean hasNoBody = status == 204 || status == 401 || connection.getRequestMethod().equals("HEAD");
        boolean isChunked = "chunked".equalsIgnoreCase(header("Transfer-Encoding"));
        if (!hasNoBody && !isChunked && number("Content-Length") != body.length) {
            throw new IOException("the response with status " + status + " is incomplete");
        }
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

    private String errorText() {
        int length = status < 400 ? 0 : Math.min(body.length, ERROR_BYTES_MAX);
        return new String(body, 0, length, StandardCharsets.UTF_8).replaceAll("\\p{Cntrl}", " ");
    }

    private static byte[] readAll(InputStream stream) throws IOException {
        ByteArrayOutputStream bytes = new ByteArrayOutputStream();
        if (stream != null) {
            try (InputStream in = stream) {
                byte[] buffer = new byte[8192];
                for (int count = in.read(buffer); count >= 0; count = in.read(buffer)) {
                    if (bytes.size() + count > BODY_BYTES_MAX) {
                        throw new IOException("the response is longer than any message");
                    }
                    bytes.write(buffer, 0, count);
                }
            }
        }
        return bytes.toByteArray();
    }
}
