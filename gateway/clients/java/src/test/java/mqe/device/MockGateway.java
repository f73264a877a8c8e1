package mqe.device;

import java.io.BufferedInputStream;
import java.io.DataInputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.OutputStream;
import java.math.BigInteger;
import java.net.InetAddress;
import java.net.ServerSocket;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.List;
import java.util.Map;
import java.util.Queue;
import java.util.TreeMap;
import java.util.concurrent.ConcurrentHashMap;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.atomic.AtomicLong;
import java.util.stream.Collectors;
import javax.net.ServerSocketFactory;

/** A scripted gateway on loopback. It writes raw bytes, so that a test can lose or truncate a response. */
final class MockGateway implements AutoCloseable {
    /** Closes the connection without a response. */
    static final String LOST = "";

    private static final String JSON = "Content-Type: application/json";

    final AtomicLong counter = new AtomicLong();
    final ServerSocket server;
    /** The response to every request, if set. */
    volatile String always;
    /** The bodies of downloads by uid, and the uids that {@code /messages/next} returns until they are settled. */
    final Map<String, String> downloads = new ConcurrentHashMap<>();
    final Queue<String> waiting = new ConcurrentLinkedQueue<>();
    /** For the next downloads, the number of bytes after which the connection closes. */
    final Queue<Integer> cuts = new ConcurrentLinkedQueue<>();
    final AtomicLong served = new AtomicLong();
    volatile int putBytesMax = 1 << 19;
    /** Omits the header Mq-Gateway, and the routes that came with it. */
    volatile boolean isOlder;
    volatile boolean hasBatches;
    /** Ends each connection after one response, without notice, and so late that the client can send another request. */
    volatile boolean closesLate;
    volatile Observer observer = request -> { };
    private final List<Request> requests = new CopyOnWriteArrayList<>();
    private final Map<String, Queue<String>> scripts = new ConcurrentHashMap<>();

    /** Acts between a request and its response. */
    interface Observer {
        void observe(Request request) throws StorageException;
    }

    static final class Request {
        final Map<String, String> headers = new TreeMap<>(String.CASE_INSENSITIVE_ORDER);
        String line;
        String body;
        int clientPort;
    }

    MockGateway() throws IOException {
        this(ServerSocketFactory.getDefault());
    }

    MockGateway(ServerSocketFactory factory) throws IOException {
        server = factory.createServerSocket(0, 50, InetAddress.getByName("127.0.0.1"));
        spawn(this::accept);
    }

    static String response(int status, String body, String... headers) {
        StringBuilder text = new StringBuilder("HTTP/1.1 " + status + " X\r\n");
        if (status >= 400) {
            text.append(JSON).append("\r\n");
            body = body.isEmpty() ? "{\"error\":\"no\"}" : body;
        }
        for (String header : headers) {
            text.append(header).append("\r\n");
        }
        return text + "Content-Length: " + body.getBytes(StandardCharsets.UTF_8).length + "\r\n\r\n" + body;
    }

    /** Returns a proxy's own page. The request does not reach the gateway. */
    static String page(int status) {
        String body = status == 204 ? "" : "<html>Not now</html>";
        return "HTTP/1.1 " + status + " Page\r\nContent-Type: text/html\r\nContent-Length: " + body.length() + "\r\n\r\n" + body;
    }

    static String digest(String body) {
        try {
            byte[] digest = MessageDigest.getInstance("SHA-256").digest(body.getBytes(StandardCharsets.UTF_8));
            return String.format("%064x", new BigInteger(1, digest));
        } catch (NoSuchAlgorithmException e) {
            throw new AssertionError(e);
        }
    }

    /** Adds a download, whose body must be ASCII. */
    void add(String uid, String body) {
        downloads.put(uid, body);
        waiting.add(uid);
    }

    String url() {
        return "http://127.0.0.1:" + server.getLocalPort();
    }

    /** Sets the next responses to the requests whose line contains {@code part}. */
    void script(String part, String... responses) {
        for (String response : responses) {
            scripts.computeIfAbsent(part, key -> new ConcurrentLinkedQueue<>()).add(response);
        }
    }

    List<Request> requests(String part) {
        return requests.stream().filter(request -> request.line.contains(part)).collect(Collectors.toList());
    }

    /** Returns the requests that settle a message or report its failure. */
    List<Request> verdicts(String uid) {
        return requests("/messages/" + uid).stream().filter(request -> !request.line.endsWith("/body")).collect(Collectors.toList());
    }

    /** Returns each attempt at a put as "INCARNATION/SEQUENCE BODY". */
    List<String> puts() {
        return requests("/queues/").stream()
                .map(put -> put.headers.get("Mq-Incarnation") + "/" + put.headers.get("Mq-Sequence") + " " + put.body)
                .collect(Collectors.toList());
    }

    @Override
    public void close() throws IOException {
        server.close();
    }

    private static void spawn(Runnable task) {
        Thread thread = new Thread(task);
        thread.setDaemon(true);
        thread.start();
    }

    private void accept() {
        try {
            while (true) {
                Socket socket = server.accept();
                spawn(() -> serve(socket));
            }
        } catch (IOException e) {
            // The test has closed the server.
        }
    }

    private void serve(Socket accepted) {
        try (Socket socket = accepted) {
            DataInputStream in = new DataInputStream(new BufferedInputStream(socket.getInputStream()));
            while (true) {
                Request request = read(in, socket.getOutputStream());
                request.clientPort = socket.getPort();
                requests.add(request);
                observer.observe(request);
                String response = respond(request);
                if (response == null) {
                    // A long poll lasts until the client disconnects.
                    in.readByte();
                    return;
                }
                if (!isOlder && !isPage(response)) {
                    response = response.replaceFirst("\r\n", "\r\nMq-Gateway: 1\r\n");
                }
                if (request.line.startsWith("HEAD")) {
                    response = response.replaceFirst("(?s)\r\n\r\n.*", "\r\n\r\n");
                }
                socket.getOutputStream().write(response.getBytes(StandardCharsets.UTF_8));
                if (closesLate) {
                    in.readByte();
                    return;
                }
                if (!response.contains("\r\n\r\n") || response.contains("X-Truncated")) {
                    return;
                }
            }
        } catch (IOException e) {
            // The client has disconnected.
        } catch (StorageException e) {
            throw new AssertionError(e);
        }
    }

    private static boolean isPage(String response) {
        return response.startsWith(" Page", "HTTP/1.1 200".length());
    }

    private String respond(Request request) {
        String line = request.line;
        if (always != null) {
            return always;
        }
        boolean hasCheckpoint = request.headers.containsKey("Mq-Checkpoint");
        long number = line.contains("/incarnations") || hasCheckpoint ? counter.incrementAndGet() : 0;
        for (Map.Entry<String, Queue<String>> script : scripts.entrySet()) {
            if (line.contains(script.getKey()) && !script.getValue().isEmpty()) {
                String response = script.getValue().poll();
                if (number != 0 && isPage(response)) {
                    counter.decrementAndGet();
                }
                return hasCheckpoint ? response.replaceFirst("\r\n", "\r\nMq-Incarnation: " + number + "\r\n") : response;
            }
        }
        if (line.contains("/exchange")) {
            return line.contains("wait=") ? null : response(204, "", "Mq-Incarnation: " + number);
        }
        if (number != 0) {
            return response(201, "", "Mq-Incarnation: " + number);
        }
        if (line.startsWith("HEAD") && line.endsWith("/body")) {
            return response(200, "", "Mq-Uid: " + line.split("/")[5]);
        }
        if (line.startsWith("HEAD")) {
            return response(200, "{}", hasBatches ? JSON + "\r\nMq-Batches: 1" : JSON);
        }
        if (line.endsWith("/failed") || line.endsWith("/stopped")) {
            return response(isOlder ? 404 : 204, "");
        }
        if (line.contains("overtake=")) {
            return response(204, "");
        }
        if (line.contains("/messages/next") && !waiting.isEmpty()) {
            return download(waiting.peek(), request);
        }
        if (line.endsWith("/body")) {
            String uid = line.split("/")[5];
            return downloads.containsKey(uid) ? download(uid, request) : response(404, "");
        }
        waiting.removeIf(uid -> line.contains("/messages/" + uid));
        return line.contains("/messages/next") ? null : response(line.contains("/queues/") ? 201 : 204, "");
    }

    private String download(String uid, Request request) {
        String body = downloads.get(uid);
        String headers = "Mq-Uid: " + uid + "\r\nMq-Sha256: " + digest(body);
        boolean isRange = ('"' + digest(body) + '"').equals(request.headers.get("If-Range"));
        if (isRange) {
            int start = Integer.parseInt(request.headers.get("Range").replaceAll("bytes=(\\d+)-", "$1"));
            if (start >= body.length()) {
                return response(416, "");
            }
            headers += "\r\nContent-Range: bytes " + start + "-" + (body.length() - 1) + "/" + body.length();
            body = body.substring(start);
        }
        Integer cut = cuts.poll();
        int count = cut == null ? body.length() : cut;
        served.addAndGet(count);
        String whole = response(isRange ? 206 : 200, body, cut == null ? headers : headers + "\r\nX-Truncated: yes");
        return whole.substring(0, whole.length() - body.length() + count);
    }

    private Request read(DataInputStream in, OutputStream out) throws IOException {
        Request request = new Request();
        request.line = readLine(in).replace(" HTTP/1.1", "");
        for (String line = readLine(in); !line.isEmpty(); line = readLine(in)) {
            String[] parts = line.split(": ", 2);
            request.headers.put(parts[0], parts[1]);
        }
        int length = Integer.parseInt(request.headers.getOrDefault("Content-Length", "0"));
        // An oversized request gets the final response instead of "100 Continue".
        boolean hasBody = length <= putBytesMax;
        if (hasBody && request.headers.containsKey("Expect")) {
            out.write("HTTP/1.1 100 Continue\r\n\r\n".getBytes(StandardCharsets.UTF_8));
        }
        byte[] body = new byte[hasBody ? length : 0];
        in.readFully(body);
        request.body = new String(body, StandardCharsets.UTF_8);
        return request;
    }

    private static String readLine(InputStream in) throws IOException {
        StringBuilder line = new StringBuilder();
        for (int next = in.read(); next != '\n'; next = in.read()) {
            if (next < 0) {
                throw new IOException("the connection was closed");
            }
            line.append((char) next);
        }
        return line.toString().replace("\r", "");
    }
}
