import java.io.FileInputStream;
import java.security.KeyStore;
import java.security.cert.CertificateFactory;
import javax.net.ssl.SSLContext;
import javax.net.ssl.SSLSocket;
import javax.net.ssl.TrustManagerFactory;

/** Verifies a KMIP port with both trust managers of Java. The arguments are the file of the CAs, and the port. */
class KmipHandshake {
    public static void main(String[] arguments) throws Exception {
        var store = KeyStore.getInstance("JKS");
        store.load(null);
        for (var ca : CertificateFactory.getInstance("X.509").generateCertificates(new FileInputStream(arguments[0]))) {
            store.setCertificateEntry("ca" + store.size(), ca);
        }
        for (var algorithm : new String[] {"SunX509", "PKIX"}) {
            var trust = TrustManagerFactory.getInstance(algorithm);
            trust.init(store);
            var context = SSLContext.getInstance("TLS");
            context.init(null, trust.getTrustManagers(), null);
            var port = Integer.parseInt(arguments[1]);
            try (var socket = (SSLSocket) context.getSocketFactory().createSocket("127.0.0.1", port)) {
                var parameters = socket.getSSLParameters();
                parameters.setEndpointIdentificationAlgorithm("HTTPS");
                socket.setSSLParameters(parameters);
                socket.startHandshake();
            }
        }
    }
}
