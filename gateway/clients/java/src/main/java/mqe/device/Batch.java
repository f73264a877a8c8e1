package mqe.device;

import java.io.ByteArrayInputStream;
import java.io.ByteArrayOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.nio.charset.StandardCharsets;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.List;
import java.util.Map;
import java.util.TreeMap;
import java.util.zip.GZIPInputStream;
import java.util.zip.GZIPOutputStream;

/** The body of an exchange: items of header lines and data (http-batches.md#format). */
final class Batch {
    static final String MEDIA_TYPE = "application/vnd.mqe.batch";

    /** The gateway's limit on the messages of a batch, after the conversion of their text and properties. */
    private static final int EXPANDED_BYTES_MAX = 4 * 1024 * 1024;
    private static final int COMPRESSED_BYTES_MIN = 256;

    private final ByteArrayOutputStream items = new ByteArrayOutputStream();

    void add(String kind, Map<String, String> headers, byte[] data) {
        StringBuilder head = new StringBuilder("item: " + kind + "\n");
        for (Map.Entry<String, String> header : headers.entrySet()) {
            head.append(header.getKey()).append(": ").append(header.getValue()).append('\n');
        }
        head.append(data.length == 0 ? "\n" : "length: " + data.length + "\n\n");
        byte[] bytes = head.toString().getBytes(StandardCharsets.ISO_8859_1);
        items.write(bytes, 0, bytes.length);
        items.write(data, 0, data.length);
    }

    /** Ends the batch. */
    byte[] encode() {
        if (items.size() > 0) {
            add("end", Link.NO_HEADERS, Link.NO_BODY);
        }
        return items.toByteArray();
    }

    /** Returns null unless gzip makes the batch shorter. */
    static byte[] compress(byte[] batch) throws IOException {
        if (batch.length < COMPRESSED_BYTES_MIN) {
            return null;
        }
        ByteArrayOutputStream compressed = new ByteArrayOutputStream();
        try (OutputStream out = new GZIPOutputStream(compressed)) {
            out.write(batch);
        }
        return compressed.size() < batch.length ? compressed.toByteArray() : null;
    }

    /** Returns each item as the response that its own route would have had. The header {@code item} has its kind. */
    static List<Response> decode(Response response) throws IOException {
        List<Response> decoded = new ArrayList<>();
        if (response.status == 204) {
            return decoded;
        }
        byte[] batch = "gzip".equals(response.header("Content-Encoding")) ? decompress(response.body) : response.body;
        // In this character set, each byte is one character.
        String text = new String(batch, StandardCharsets.ISO_8859_1);
        int start = 0;
        // A long poll begins with empty lines.
        while (text.startsWith("\n", start)) {
            start++;
        }
        try {
            while (true) {
                int end = text.indexOf("\n\n", start);
                Map<String, String> headers = parseHead(text.substring(start, end));
                if ("end".equals(headers.get("item"))) {
                    return decoded;
                }
                start = end + 2 + number(headers, "length", 0);
                if (start > batch.length) {
                    throw new IOException("the batch is incomplete");
                }
                decoded.add(new Response(number(headers, "status", 200), headers, Arrays.copyOfRange(batch, end + 2, start)));
            }
        } catch (IndexOutOfBoundsException | IllegalArgumentException e) {
            throw new IOException("the batch is incomplete or invalid", e);
        }
    }

    private static Map<String, String> parseHead(String head) {
        Map<String, String> headers = new TreeMap<>();
        for (String line : head.split("\n")) {
            String[] parts = line.split(": ", 2);
            headers.put(parts[0], parts[1]);
        }
        return headers;
    }

    private static int number(Map<String, String> headers, String name, int absent) {
        return headers.containsKey(name) ? Integer.parseInt(headers.get(name)) : absent;
    }

    private static byte[] decompress(byte[] body) throws IOException {
        ByteArrayOutputStream batch = new ByteArrayOutputStream();
        try (InputStream in = new GZIPInputStream(new ByteArrayInputStream(body))) {
            byte[] buffer = new byte[8192];
            for (int count = in.read(buffer); count >= 0; count = in.read(buffer)) {
                if (batch.size() + count > EXPANDED_BYTES_MAX) {
                    throw new IOException("the batch expands beyond " + EXPANDED_BYTES_MAX + " bytes");
                }
                batch.write(buffer, 0, count);
            }
        }
        return batch.toByteArray();
    }
}
