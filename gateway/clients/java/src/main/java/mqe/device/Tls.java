package mqe.device;

import java.io.IOException;
import java.io.InputStream;
import java.security.GeneralSecurityException;
import java.security.KeyStore;
import java.security.cert.Certificate;
import java.security.cert.CertificateException;
import java.security.cert.CertificateFactory;
import javax.net.ssl.KeyManager;
import javax.net.ssl.KeyManagerFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSocketFactory;
import javax.net.ssl.TrustManager;
import javax.net.ssl.TrustManagerFactory;

/** Builds the socket factory for {@link DeviceOptions#tls}. The gateway's host name is always verified. */
public final class Tls {
    private Tls() {
    }

    /**
     * Builds a factory from certificate files.
     *
     * @param caPem the only CAs to trust, in PEM, or null for those of the system
     * @param pkcs12 the device's certificate and key, or null for none
     * @param password the password of {@code pkcs12}
     * @return the factory
     * @throws IOException if a stream cannot be read, or the password is incorrect
     * @throws GeneralSecurityException if a certificate or key is invalid
     */
    public static SSLSocketFactory socketFactory(InputStream caPem, InputStream pkcs12, char[] password)
            throws IOException, GeneralSecurityException {
        SSLContext context = SSLContext.getInstance("TLS");
        context.init(pkcs12 == null ? null : identity(pkcs12, password), caPem == null ? null : trust(caPem), null);
        return context.getSocketFactory();
    }

    private static KeyManager[] identity(InputStream pkcs12, char[] password) throws IOException, GeneralSecurityException {
        KeyStore store = KeyStore.getInstance("PKCS12");
        store.load(pkcs12, password);
        KeyManagerFactory factory = KeyManagerFactory.getInstance(KeyManagerFactory.getDefaultAlgorithm());
        factory.init(store, password);
        return factory.getKeyManagers();
    }

    private static TrustManager[] trust(InputStream caPem) throws IOException, GeneralSecurityException {
        KeyStore store = KeyStore.getInstance(KeyStore.getDefaultType());
        store.load(null, null);
        for (Certificate certificate : CertificateFactory.getInstance("X.509").generateCertificates(caPem)) {
            store.setCertificateEntry("ca" + store.size(), certificate);
        }
        if (store.size() == 0) {
            throw new CertificateException("the CA file contains no certificate");
        }
        TrustManagerFactory factory = TrustManagerFactory.getInstance(TrustManagerFactory.getDefaultAlgorithm());
        factory.init(store);
        return factory.getTrustManagers();
    }
}
