package mqe.device;

import java.io.File;
import java.io.FileInputStream;
import java.io.FileOutputStream;
import java.io.IOException;
import java.io.InputStream;
import java.io.RandomAccessFile;
import java.math.BigInteger;
import java.security.MessageDigest;
import java.security.NoSuchAlgorithmException;
import java.util.ArrayList;
import java.util.Collections;
import java.util.List;
import java.util.UUID;
import java.util.regex.Pattern;

/** Keeps partial downloads under their digests. The directory is created at the first write. */
final class DownloadDirectory {
    static final Pattern DIGEST = Pattern.compile("[0-9a-f]{64}");
    /** Replaces the digest in the name of a body that was not downloaded. */
    static final String SHORT = "short";
    static final int FILES_MAX = 4;

    /** Free space that a download leaves, so that the database can still commit. */
    private static final long RESERVE_BYTES = 1024 * 1024;
    private static final String SUFFIX = ".part";

    private final File path;

    /** Uses {@code chosen}, or the default if that is null. */
    DownloadDirectory(File chosen, Database database) throws StorageException {
        path = (chosen != null ? chosen : defaultPath(database.file())).getAbsoluteFile();
    }

    File file(String digest) {
        return new File(path, digest + SUFFIX);
    }

    /** Returns the digests of the partial downloads, the most recently written first. */
    List<String> digests() {
        List<String> digests = new ArrayList<>();
        String[] names = path.list();
        for (String name : names == null ? new String[0] : names) {
            String digest = name.substring(0, Math.max(0, name.length() - SUFFIX.length()));
            if (name.endsWith(SUFFIX) && DIGEST.matcher(digest).matches()) {
                digests.add(digest);
            }
        }
        Collections.sort(digests, (a, b) -> Long.compare(file(b).lastModified(), file(a).lastModified()));
        return digests;
    }

    /** Truncates a file to {@code offset}, and makes sure that {@code missing} more bytes fit. */
    void prepare(String digest, long offset, long missing) throws StorageException {
        create();
        try (RandomAccessFile out = new RandomAccessFile(file(digest), "rw")) {
            out.setLength(offset);
        } catch (IOException e) {
            throw failure(e);
        }
        List<String> others = digests();
        others.remove(digest);
        while (others.size() >= FILES_MAX) {
            remove(others.remove(others.size() - 1));
        }
        long shortage = missing + RESERVE_BYTES - path.getUsableSpace();
        long reclaimable = 0;
        for (String other : others) {
            reclaimable += file(other).length();
        }
        if (shortage > reclaimable) {
            throw failure(new IOException("the disk lacks " + shortage + " bytes"));
        }
        if (shortage > 0) {
            removeAll(others);
        }
    }

    void writeShort(byte[] body) throws StorageException {
        create();
        remove(SHORT);
        try (FileOutputStream out = new FileOutputStream(file(SHORT))) {
            out.write(body);
            out.getFD().sync();
        } catch (IOException e) {
            throw failure(e);
        }
    }

    boolean isIntact(String digest) throws StorageException {
        try (InputStream in = new FileInputStream(file(digest))) {
            MessageDigest actual = MessageDigest.getInstance("SHA-256");
            byte[] buffer = new byte[64 * 1024];
            for (int count = in.read(buffer); count >= 0; count = in.read(buffer)) {
                actual.update(buffer, 0, count);
            }
            return new BigInteger(1, actual.digest()).equals(new BigInteger(digest, 16));
        } catch (IOException e) {
            throw failure(e);
        } catch (NoSuchAlgorithmException e) {
            throw new AssertionError(e);
        }
    }

    /** Deletes a file if it exists. The handler may have moved it. */
    void remove(String digest) {
        file(digest).delete();
    }

    void removeAll(List<String> digests) {
        for (String digest : digests) {
            remove(digest);
        }
    }

    StorageException failure(IOException cause) {
        return new StorageException("cannot store a message in " + path + ": " + cause.getMessage()
                + "; free some space or set DeviceOptions.downloadDirectory. The gateway keeps the message", cause);
    }

    static byte[] read(File file) throws IOException {
        try (RandomAccessFile in = new RandomAccessFile(file, "r")) {
            if (in.length() > Response.BODY_BYTES_MAX) {
                throw new IOException("the file is longer than any message");
            }
            byte[] bytes = new byte[(int) in.length()];
            in.readFully(bytes);
            return bytes;
        }
    }

    private static File defaultPath(String databaseFile) {
        if (databaseFile != null && !databaseFile.isEmpty()) {
            return new File(databaseFile + "-downloads");
        }
        // Another user cannot prepare a directory whose name is random.
        File temporary = new File(System.getProperty("java.io.tmpdir"), "mqe-downloads-" + UUID.randomUUID());
        temporary.deleteOnExit();
        return temporary;
    }

    /** Creates the directory for its owner only. A failure shows when a file is opened. */
    private void create() {
        if (path.mkdirs()) {
            path.setWritable(false, false);
            path.setReadable(false, false);
            path.setExecutable(false, false);
            path.setWritable(true, true);
            path.setReadable(true, true);
            path.setExecutable(true, true);
        }
    }
}
