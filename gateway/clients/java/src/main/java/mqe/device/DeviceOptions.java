package mqe.device;

import java.io.File;
import java.net.InetSocketAddress;
import java.net.Proxy;
import java.net.URI;
import java.net.URISyntaxException;
import java.util.ArrayList;
import java.util.List;
import javax.net.ssl.SSLSocketFactory;

/** The settings of a device, which {@link Device#open} copies. An invalid value throws {@link IllegalArgumentException}. */
public final class DeviceOptions implements Cloneable {
    private static final int HOUR_MILLIS = 3_600_000;

    final List<String> addresses = new ArrayList<>();
    final String deviceId;
    /** {@link Device#setToken} changes it in the device's copy. */
    volatile String token;
    Proxy proxy = Proxy.NO_PROXY;
    SSLSocketFactory tls;
    int timeoutMillis = 15_000;
    int pollSeconds = 30;
    /** Whether the application has chosen that time. */
    boolean hasPollSeconds;
    long backoffFirstMillis = 250;
    long backoffMaxMillis = 30_000;
    File downloadDirectory;
    boolean bodyFiles;
    boolean overtaking;
    /** The time between two polls for urgent messages during a download, and between two syncs of its file. */
    long turnMillis = 3_000;

    /**
     * Creates the default settings.
     *
     * @param addresses the URLs of the gateway's nodes, separated by commas, such as {@code https://a:8443,https://b:8443}
     * @param deviceId the device's id
     */
    public DeviceOptions(String addresses, String deviceId) {
        this.deviceId = Syntax.deviceId(deviceId);
        for (String address : addresses.split(",", -1)) {
            this.addresses.add(baseUrl(address.trim()));
        }
        for (String address : this.addresses) {
            if (isSecure(address) != isSecure(this.addresses.get(0))) {
                throw new IllegalArgumentException("either all addresses or none must start with https://");
            }
        }
    }

    /**
     * Sets the token, which is sent only to the listed addresses.
     *
     * @param token the token, or null or empty for none
     * @return these settings
     */
    public DeviceOptions token(String token) {
        String trimmed = token == null ? "" : token.trim();
        if (!trimmed.matches("[ -~]*")) {
            throw new IllegalArgumentException("a token must consist of printable ASCII characters");
        }
        this.token = trimmed.isEmpty() ? null : trimmed;
        return this;
    }

    /**
     * Sets the trusted CAs and the client certificate. By default the system's CAs are trusted.
     *
     * @param factory a factory, such as one from {@link Tls}
     * @return these settings
     */
    public DeviceOptions tls(SSLSocketFactory factory) {
        if (!isSecure(addresses.get(0))) {
            throw new IllegalArgumentException("with TLS, every address must start with https://");
        }
        tls = factory;
        return this;
    }

    /**
     * Sends every request through a forward HTTP proxy. The system's proxy settings are never used.
     * The proxy can read the token unless the addresses start with {@code https://}.
     * If it requires a password, supply that with {@link java.net.Authenticator#setDefault}.
     *
     * @param url {@code http://HOST:PORT}, or null or empty for none
     * @return these settings
     */
    public DeviceOptions proxy(String url) {
        proxy = url == null || url.trim().isEmpty() ? Proxy.NO_PROXY : httpProxy(url.trim());
        return this;
    }

    /**
     * Sets how long a node may be silent before the device tries the next.
     *
     * @param millis the time, 15,000 by default; a poll gets its waiting time in addition
     * @return these settings
     */
    public DeviceOptions timeoutMillis(int millis) {
        timeoutMillis = (int) Syntax.range("the timeout", millis, 1, HOUR_MILLIS);
        return this;
    }

    /**
     * Sets how long a poll waits for a message.
     *
     * @param seconds the time; by default 180 if the gateway has batches, and otherwise 30
     * @return these settings
     */
    public DeviceOptions pollSeconds(int seconds) {
        pollSeconds = (int) Syntax.range("the poll time", seconds, 1, 3_600);
        hasPollSeconds = true;
        return this;
    }

    /**
     * Sets the delay after all addresses have failed. It doubles each time, and jitter shortens it by up to half.
     *
     * @param firstMillis the first delay, 250 by default
     * @param maxMillis the longest delay, 30,000 by default
     * @return these settings
     */
    public DeviceOptions backoffMillis(long firstMillis, long maxMillis) {
        backoffFirstMillis = Syntax.range("the first delay", firstMillis, 1, HOUR_MILLIS);
        backoffMaxMillis = Syntax.range("the longest delay", maxMillis, firstMillis, HOUR_MILLIS);
        return this;
    }

    /**
     * Sets the directory for partial downloads, which no other device may use.
     *
     * @param directory the directory, or null for the database's path plus {@code -downloads}
     * @return these settings
     */
    public DeviceOptions downloadDirectory(File directory) {
        downloadDirectory = directory;
        return this;
    }

    /**
     * Gives every message a {@link Message#file}, which is loaded into memory only on request.
     *
     * @param enabled false by default
     * @return these settings
     */
    public DeviceOptions bodyFiles(boolean enabled) {
        bodyFiles = enabled;
        return this;
    }

    /**
     * Lets messages of a higher priority be handled during a download.
     *
     * @param enabled false by default
     * @return these settings
     */
    public DeviceOptions overtaking(boolean enabled) {
        overtaking = enabled;
        return this;
    }

    DeviceOptions copy() {
        try {
            return (DeviceOptions) clone();
        } catch (CloneNotSupportedException e) {
            throw new AssertionError(e);
        }
    }

    private static boolean isSecure(String address) {
        return address.startsWith("https:");
    }

    private static Proxy httpProxy(String url) {
        // The message omits the URL, which may contain a password.
        String rule = "a proxy must be http://HOST:PORT, without a user or path; supply a password with java.net.Authenticator";
        URI uri;
        try {
            uri = new URI(url);
        } catch (URISyntaxException e) {
            throw new IllegalArgumentException(rule + ": " + e.getReason());
        }
        if (!url.replaceAll("/$", "").equals("http://" + uri.getHost() + ":" + uri.getPort()) || uri.getPort() < 1) {
            throw new IllegalArgumentException(rule);
        }
        // The name is resolved for each connection, because the device may start offline.
        return new Proxy(Proxy.Type.HTTP, InetSocketAddress.createUnresolved(uri.getHost(), uri.getPort()));
    }

    private static String baseUrl(String address) {
        // The message omits the address, which may contain a password.
        String rule = "an address must be http://HOST[:PORT][/PATH] or https://HOST[:PORT][/PATH], without a user or query";
        URI uri;
        try {
            uri = new URI(address);
        } catch (URISyntaxException e) {
            throw new IllegalArgumentException(rule + ": " + e.getReason());
        }
        boolean isHttp = "http".equals(uri.getScheme()) || "https".equals(uri.getScheme());
        boolean hasExtras = uri.getUserInfo() != null || uri.getQuery() != null || uri.getFragment() != null;
        if (!isHttp || hasExtras || uri.getHost() == null || uri.getPort() > 65_535) {
            throw new IllegalArgumentException(rule);
        }
        return uri.toASCIIString().replaceAll("/+$", "");
    }
}
