// Uses the keys of a token through SunPKCS11, like Java programs do. Arguments: the provider's configuration, the PIN, and a mode.
// "steps" runs each step once, and prints "ok NAME" or "failed NAME: reason". "rounds" repeats a few operations until the file
// "stop" exists, and prints "N rounds" at the end. The first failure ends it.

import java.io.File;
import java.security.*;
import java.security.cert.X509Certificate;
import java.security.spec.*;
import java.util.*;
import java.util.concurrent.*;
import javax.crypto.*;
import javax.crypto.spec.*;

public class Client {
    interface Step {
        void run() throws Exception;
    }

    static final byte[] DATA = "what is signed and encrypted".getBytes();
    static Provider provider;
    static KeyStore store;
    static char[] pin;
    static PrivateKey storedKey;
    static PublicKey storedPublic;

    public static void main(String[] arguments) throws Exception {
        provider = Security.getProvider("SunPKCS11").configure(arguments[0]);
        Security.addProvider(provider);
        pin = arguments[1].toCharArray();
        store = KeyStore.getInstance("PKCS11", provider);
        store.load(null, pin);
        storedKey = (PrivateKey) store.getKey("krsa", null);
        if (storedKey != null) storedPublic = store.getCertificate("krsa").getPublicKey();
        if (arguments[2].equals("steps")) {
            steps();
        } else {
            // The test may delete keys from now on. The key store reads all of them while it is loaded.
            System.out.println("loaded");
            System.out.flush();
            rounds();
        }
    }

    static void step(String name, Step step) {
        try {
            step.run();
            System.out.println("ok " + name);
        } catch (Throwable error) {
            StringBuilder text = new StringBuilder();
            for (Throwable cause = error; cause != null; cause = cause.getCause()) text.append(cause).append(" <- ");
            System.out.println("failed " + name + ": " + text.toString().replace('\n', ' '));
        }
    }

    static void check(boolean condition, String what) {
        if (!condition) throw new IllegalStateException(what);
    }

    static void steps() throws Exception {
        for (String algorithm : List.of("SHA1withRSA", "SHA256withRSA", "SHA384withRSA", "SHA512withRSA"))
            step(algorithm + " with the stored key", () -> sign(algorithm, storedKey, storedPublic, null));
        for (String hash : List.of("SHA-256", "SHA-384"))
            step("RSASSA-PSS " + hash + " with the stored key", () -> sign("RSASSA-PSS", storedKey, storedPublic, pss(hash)));
        step("RSA decryption with the stored key", () -> encryptAndDecrypt("RSA/ECB/PKCS1Padding", storedPublic, storedKey, null));
        for (int bits : List.of(2048, 3072))
            step("a session key pair, RSA " + bits, () -> {
                KeyPair pair = pair("RSA", bits, null);
                sign("SHA256withRSA", pair.getPrivate(), pair.getPublic(), null);
            });
        for (String curve : List.of("secp256r1", "secp384r1", "secp521r1")) {
            step("a session key pair, " + curve, () -> {
                KeyPair pair = pair("EC", 0, curve);
                for (String hash : List.of("SHA256", "SHA384", "SHA512"))
                    sign(hash + "withECDSA", pair.getPrivate(), pair.getPublic(), null);
                sign("NONEwithECDSA", pair.getPrivate(), pair.getPublic(), null);
            });
            step("ECDH, " + curve, () -> agree(curve));
        }
        for (int bits : List.of(128, 192, 256)) step("AES-" + bits, () -> {
            SecretKey key = aes(bits);
            byte[] iv = new byte[16];
            encryptAndDecrypt("AES/ECB/NoPadding", key, key, null);
            encryptAndDecrypt("AES/CBC/NoPadding", key, key, new IvParameterSpec(iv));
            encryptAndDecrypt("AES/CBC/PKCS5Padding", key, key, new IvParameterSpec(iv));
        });
        step("AES-CTR", () -> encryptAndDecrypt("AES/CTR/NoPadding", aes(256), null, new IvParameterSpec(new byte[16])));
        step("AES-GCM", () -> encryptAndDecrypt("AES/GCM/NoPadding", aes(256), null, new GCMParameterSpec(128, new byte[12])));
        for (String hash : List.of("SHA1", "SHA256", "SHA384", "SHA512")) step("Hmac" + hash, () -> {
            SecretKey key = new SecretKeySpec(new byte[64], "Hmac" + hash);
            check(Arrays.equals(mac("Hmac" + hash, key, provider), mac("Hmac" + hash, key, null)), "the HMACs differ");
        });
        for (String hash : List.of("SHA-1", "SHA-256", "SHA-384", "SHA-512")) step(hash, () -> {
            byte[] digest = MessageDigest.getInstance(hash, provider).digest(DATA);
            check(Arrays.equals(digest, MessageDigest.getInstance(hash, "SUN").digest(DATA)), "the digests differ");
        });
        step("random", () -> {
            byte[] one = new byte[32];
            SecureRandom.getInstance("PKCS11", provider).nextBytes(one);
            check(!Arrays.equals(one, new byte[32]), "no random bytes");
        });
        step("an imported secret key", () -> {
            SecretKey imported = new SecretKeySpec(new byte[16], "AES");
            Cipher tokenCipher = Cipher.getInstance("AES/ECB/NoPadding", provider);
            tokenCipher.init(Cipher.ENCRYPT_MODE, imported);
            Cipher javaCipher = Cipher.getInstance("AES/ECB/NoPadding", "SunJCE");
            javaCipher.init(Cipher.ENCRYPT_MODE, imported);
            check(Arrays.equals(tokenCipher.doFinal(new byte[32]), javaCipher.doFinal(new byte[32])), "the ciphertexts differ");
        });
        step("an imported private key", () -> {
            KeyPairGenerator generator = KeyPairGenerator.getInstance("RSA", "SunRsaSign");
            generator.initialize(2048);
            KeyPair pair = generator.generateKeyPair();
            PrivateKey imported = (PrivateKey) KeyFactory.getInstance("RSA", provider).translateKey(pair.getPrivate());
            sign("SHA256withRSA", imported, pair.getPublic(), null);
        });
        step("wrap and unwrap", () -> {
            KeyPair pair = pair("RSA", 2048, null);
            Cipher cipher = Cipher.getInstance("RSA/ECB/PKCS1Padding", provider);
            cipher.init(Cipher.WRAP_MODE, pair.getPublic());
            byte[] wrapped = cipher.wrap(new SecretKeySpec(new byte[32], "AES"));
            cipher.init(Cipher.UNWRAP_MODE, pair.getPrivate());
            Key unwrapped = cipher.unwrap(wrapped, "AES", Cipher.SECRET_KEY);
            encryptAndDecrypt("AES/ECB/NoPadding", unwrapped, unwrapped, null);
        });
        step("64 threads", Client::threads);
        step("log out and in", () -> {
            ((AuthProvider) provider).logout();
            ((AuthProvider) provider).login(null, new KeyStore.CallbackHandlerProtection(callbacks -> {
                for (var callback : callbacks) ((javax.security.auth.callback.PasswordCallback) callback).setPassword(pin);
            }).getCallbackHandler());
            KeyStore reloaded = KeyStore.getInstance("PKCS11", provider);
            reloaded.load(null, pin);
            check(reloaded.getKey("krsa", null) != null, "the key is not found after the second login");
            sign("SHA256withRSA", (PrivateKey) reloaded.getKey("krsa", null), storedPublic, null);
        });
        step("store a key pair", () -> {
            KeyPair pair = pair("RSA", 2048, null);
            store.setKeyEntry("stored", pair.getPrivate(), null, store.getCertificateChain("krsa"));
            check(store.isKeyEntry("stored"), "the key was not stored");
        });
    }

    static PSSParameterSpec pss(String hash) {
        int salt = hash.equals("SHA-256") ? 32 : 48;
        return new PSSParameterSpec(hash, "MGF1", new MGF1ParameterSpec(hash), salt, 1);
    }

    // Signed by the token, verified by the token and by Java itself.
    static void sign(String algorithm, PrivateKey key, PublicKey publicKey, AlgorithmParameterSpec parameters) throws Exception {
        byte[] data = algorithm.startsWith("NONE") ? MessageDigest.getInstance("SHA-256").digest(DATA) : DATA;
        Signature signer = Signature.getInstance(algorithm, provider);
        if (parameters != null) signer.setParameter(parameters);
        signer.initSign(key);
        signer.update(data, 0, 5);
        signer.update(data, 5, data.length - 5);
        byte[] signature = signer.sign();
        Signature javaVerifier = Signature.getInstance(algorithm, algorithm.contains("ECDSA") ? "SunEC" : "SunRsaSign");
        if (parameters != null) javaVerifier.setParameter(parameters);
        String kind = algorithm.contains("ECDSA") ? "EC" : "RSA";
        KeyFactory factory = KeyFactory.getInstance(kind, algorithm.contains("ECDSA") ? "SunEC" : "SunRsaSign");
        javaVerifier.initVerify(factory.generatePublic(new X509EncodedKeySpec(publicKey.getEncoded())));
        javaVerifier.update(data);
        check(javaVerifier.verify(signature), algorithm + ": Java does not verify it");
        // Java shortens a P-521 signature whose numbers begin with zeros, and tokens refuse the result.
        if (publicKey instanceof java.security.interfaces.ECKey key521
            && key521.getParams().getCurve().getField().getFieldSize() == 521) return;
        Signature verifier = Signature.getInstance(algorithm, provider);
        if (parameters != null) verifier.setParameter(parameters);
        verifier.initVerify(publicKey);
        verifier.update(data);
        check(verifier.verify(signature), algorithm + ": the token does not verify it");
    }

    static void encryptAndDecrypt(String algorithm, Key encryptionKey, Key decryptionKey, AlgorithmParameterSpec parameters) throws Exception {
        byte[] plaintext = algorithm.endsWith("NoPadding") ? new byte[1024] : DATA;
        Cipher cipher = Cipher.getInstance(algorithm, provider);
        cipher.init(Cipher.ENCRYPT_MODE, encryptionKey, parameters);
        byte[] ciphertext = cipher.doFinal(plaintext);
        check(!Arrays.equals(plaintext, ciphertext), algorithm + ": the data is not encrypted");
        cipher.init(Cipher.DECRYPT_MODE, decryptionKey == null ? encryptionKey : decryptionKey, parameters);
        check(Arrays.equals(plaintext, cipher.doFinal(ciphertext)), algorithm + ": the decrypted data differs");
    }

    static KeyPair pair(String kind, int bits, String curve) throws Exception {
        KeyPairGenerator generator = KeyPairGenerator.getInstance(kind, provider);
        if (curve == null) generator.initialize(bits);
        else generator.initialize(new ECGenParameterSpec(curve));
        return generator.generateKeyPair();
    }

    static SecretKey aes(int bits) throws Exception {
        KeyGenerator generator = KeyGenerator.getInstance("AES", provider);
        generator.init(bits);
        return generator.generateKey();
    }

    static byte[] mac(String algorithm, SecretKey key, Provider source) throws Exception {
        Mac mac = source == null ? Mac.getInstance(algorithm, "SunJCE") : Mac.getInstance(algorithm, source);
        mac.init(key);
        mac.update(DATA, 0, 7);
        return mac.doFinal(Arrays.copyOfRange(DATA, 7, DATA.length));
    }

    static void agree(String curve) throws Exception {
        KeyPair tokenPair = pair("EC", 0, curve);
        KeyPairGenerator generator = KeyPairGenerator.getInstance("EC", "SunEC");
        generator.initialize(new ECGenParameterSpec(curve));
        KeyPair javaPair = generator.generateKeyPair();
        KeyAgreement tokenAgreement = KeyAgreement.getInstance("ECDH", provider);
        tokenAgreement.init(tokenPair.getPrivate());
        tokenAgreement.doPhase(javaPair.getPublic(), true);
        KeyAgreement javaAgreement = KeyAgreement.getInstance("ECDH", "SunEC");
        javaAgreement.init(javaPair.getPrivate());
        KeyFactory factory = KeyFactory.getInstance("EC", "SunEC");
        javaAgreement.doPhase(factory.generatePublic(new X509EncodedKeySpec(tokenPair.getPublic().getEncoded())), true);
        check(Arrays.equals(tokenAgreement.generateSecret(), javaAgreement.generateSecret()), "the derived secrets differ");
    }

    static void threads() throws Exception {
        ExecutorService pool = Executors.newFixedThreadPool(64);
        List<Future<Void>> results = new ArrayList<>();
        for (int thread = 0; thread < 64; thread++) results.add(pool.submit(() -> {
            for (int round = 0; round < 5; round++) sign("SHA256withRSA", storedKey, storedPublic, null);
            return null;
        }));
        for (Future<Void> result : results) result.get();
        pool.shutdown();
    }

    static void rounds() throws Exception {
        KeyPair sessionPair = pair("EC", 0, "secp256r1");
        int rounds = 0;
        for (; !new File("stop").exists(); rounds++) {
            sign("SHA256withRSA", storedKey, storedPublic, null);
            sign("SHA256withECDSA", sessionPair.getPrivate(), sessionPair.getPublic(), null);
            KeyPair newPair = pair("EC", 0, "secp256r1");
            sign("SHA256withECDSA", newPair.getPrivate(), newPair.getPublic(), null);
            SecretKey key = aes(256);
            encryptAndDecrypt("AES/CBC/PKCS5Padding", key, key, new IvParameterSpec(new byte[16]));
        }
        System.out.println(rounds + " rounds");
    }
}
