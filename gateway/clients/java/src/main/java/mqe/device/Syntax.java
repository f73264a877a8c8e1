package mqe.device;

import java.io.UnsupportedEncodingException;
import java.net.URLDecoder;
import java.net.URLEncoder;
import java.nio.charset.StandardCharsets;
import java.util.LinkedHashMap;
import java.util.Map;
import java.util.regex.Pattern;

/** Validates names and values, and encodes them for URLs and headers. */
final class Syntax {
    // HTTP clients and proxies resolve the path segments "." and "..", even if they are percent-encoded.
    private static final String NOT_DOTS = "(?!\\.\\.?$)";
    private static final Pattern QUEUE = Pattern.compile(NOT_DOTS + "[A-Za-z0-9._%/]{1,48}(@[A-Za-z0-9._%/]{1,48})?");
    private static final Pattern DEVICE = Pattern.compile(NOT_DOTS + "[A-Za-z0-9._%:-]{1,48}");

    private Syntax() {
    }

    static String queue(String name) {
        return match(QUEUE, name, "a queue must be QUEUE or QUEUE@QMGR, each 1 to 48 of A-Z a-z 0-9 . _ % /");
    }

    static String deviceId(String id) {
        return match(DEVICE, id, "a device id must be 1 to 48 of A-Z a-z 0-9 . _ % : -");
    }

    static String match(Pattern pattern, String value, String rule) {
        if (value == null || !pattern.matcher(value).matches()) {
            throw new IllegalArgumentException(rule + ", but is " + (value == null ? null : '"' + value + '"'));
        }
        return value;
    }

    static long range(String name, long value, long min, long max) {
        if (value < min || value > max) {
            throw new IllegalArgumentException(name + " must be from " + min + " to " + max + ", but is " + value);
        }
        return value;
    }

    /** Rejects text that UTF-8 cannot represent, which Java would otherwise change to question marks. */
    static String unicode(String name, String text) {
        if (text == null || !StandardCharsets.UTF_8.newEncoder().canEncode(text)) {
            throw new IllegalArgumentException(name + " must not be null or contain an unpaired surrogate");
        }
        return text;
    }

    static String encode(String text) {
        try {
            return URLEncoder.encode(text, "UTF-8").replace("+", "%20");
        } catch (UnsupportedEncodingException e) {
            throw new AssertionError(e);
        }
    }

    static String encodePairs(Map<String, String> pairs) {
        StringBuilder text = new StringBuilder();
        for (Map.Entry<String, String> pair : pairs.entrySet()) {
            if (text.length() > 0) {
                text.append('&');
            }
            text.append(encode(pair.getKey())).append('=').append(encode(pair.getValue()));
        }
        return text.toString();
    }

    static Map<String, String> decodePairs(String text) {
        Map<String, String> pairs = new LinkedHashMap<>();
        if (text != null && !text.isEmpty()) {
            for (String pair : text.split("&")) {
                String[] parts = pair.split("=", 2);
                pairs.put(decode(parts[0]), parts.length == 2 ? decode(parts[1]) : "");
            }
        }
        return pairs;
    }

    private static String decode(String text) {
        try {
            return URLDecoder.decode(text, "UTF-8");
        } catch (UnsupportedEncodingException e) {
            throw new AssertionError(e);
        }
    }
}
