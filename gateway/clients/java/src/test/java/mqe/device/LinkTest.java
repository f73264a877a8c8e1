package mqe.device;

import static mqe.device.MockGateway.response;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.ByteArrayInputStream;
import java.io.InputStream;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.Path;
import java.nio.file.Paths;
import java.security.KeyStore;
import java.util.Base64;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLServerSocket;
import javax.net.ssl.TrustManagerFactory;
import org.junit.jupiter.api.Test;

class LinkTest extends Fixture {
    private static final char[] PASSWORD = "password".toCharArray();

    @Test
    void standbyAndOldGatewayAreSkipped() throws Exception {
        try (MockGateway standby = new MockGateway(); MockGateway old = new MockGateway()) {
            standby.always = response(503, "", "Retry-After: 3000");
            old.always = response(421, "");
            reopen(options(standby.url() + "," + old.url() + ", " + gateway.url() + "/"));
            send("a");
            device.flush();
            assertItems(gateway.puts(), "2/1 a");
        }
    }

    @Test
    void moveToAnUnlistedGatewayStopsTheDevice() throws Exception {
        gateway.always = response(421, "");
        send("a");
        assertThrows(MovedException.class, device::flush);
        assertItems(bodies(device.pending(9)), "a");
    }

    @Test
    void redirectsAreNotFollowed() throws Exception {
        try (MockGateway other = new MockGateway()) {
            String redirect = response(307, "", "Location: " + other.url() + "/");
            gateway.script("/next", redirect, message("u1", "a"));
            gateway.script("/incarnations", redirect);
            runUntil(this::record, seen("DELETE", 1));
            assertItems(other.requests(""));
        }
    }

    @Test
    void backoffDoublesUpToItsLimit() {
        Link link = new Link(options(gateway.url()).backoffMillis(100, 1_000), true);
        long[][] cases = {{1, 100}, {2, 200}, {4, 800}, {5, 1_000}, {1_000_000, 1_000}};
        for (long[] roundsAndCeiling : cases) {
            long delay = link.delayMillis(roundsAndCeiling[0]);
            assertTrue(delay >= roundsAndCeiling[1] / 2 && delay <= roundsAndCeiling[1], "round " + roundsAndCeiling[0] + ": " + delay);
        }
    }

    @Test
    void tlsVerifiesTheGatewayAndPresentsTheCertificate() throws Exception {
        Path file = generateCertificate();
        KeyStore store = KeyStore.getInstance("PKCS12");
        store.load(new ByteArrayInputStream(Files.readAllBytes(file)), PASSWORD);
        String pem = "-----BEGIN CERTIFICATE-----\n" + Base64.getMimeEncoder().encodeToString(store.getCertificate("test").getEncoded())
                + "\n-----END CERTIFICATE-----\n";
        try (MockGateway secure = new MockGateway(serverContext(store).getServerSocketFactory());
                InputStream identity = Files.newInputStream(file)) {
            ((SSLServerSocket) secure.server).setNeedClientAuth(true);
            String url = secure.url().replace("http:", "https:");
            reopen(options(url));
            runUntil(this::record, () -> String.valueOf(device.trouble()).contains("SSLHandshakeException"));
            assertItems(secure.requests(""));

            InputStream ca = new ByteArrayInputStream(pem.getBytes(StandardCharsets.US_ASCII));
            reopen(options(url).tls(Tls.socketFactory(ca, identity, PASSWORD)));
            send("a");
            device.flush();
            assertItems(secure.puts(), "2/1 a");
        }
    }

    private Path generateCertificate() throws Exception {
        Path file = directory.resolve("test.p12");
        String keytool = Paths.get(System.getProperty("java.home"), "bin", "keytool").toString();
        Process process = new ProcessBuilder(keytool, "-genkeypair", "-alias", "test", "-keyalg", "EC", "-dname", "CN=test",
                "-ext", "san=ip:127.0.0.1", "-storetype", "PKCS12", "-keystore", file.toString(), "-storepass", "password").start();
        assertEquals(0, process.waitFor());
        return file;
    }

    private static SSLContext serverContext(KeyStore store) throws Exception {
        KeyManagerFactory keys = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        keys.init(store, PASSWORD);
        TrustManagerFactory trust = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        trust.init(store);
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(keys.getKeyManagers(), trust.getTrustManagers(), null);
        return context;
    }
}
