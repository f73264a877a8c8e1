package mqe.device;

import java.io.FileOutputStream;
import java.io.IOException;
import java.util.concurrent.TimeUnit;
import java.util.regex.Matcher;
import java.util.regex.Pattern;

/** Copies the body of one response into the file of its digest, a few seconds at a time. */
final class Download {
    private static final Pattern RANGE = Pattern.compile("bytes ([0-9]{1,15})-[0-9]+/([0-9]{1,15})");

    final Response response;
    final String digest;
    private final DownloadDirectory directory;
    private final byte[] buffer = new byte[64 * 1024];
    private final long earlierSize;
    /** The length of the whole body, or -1 if a proxy has removed it. */
    private final long length;
    private long offset;
    private IOException breakage;

    Download(Response response, String digest, DownloadDirectory directory) throws IOException, StorageException {
        this.response = response;
        this.digest = digest;
        this.directory = directory;
        earlierSize = directory.file(digest).length();
        if (response.status == 200) {
            length = response.number("Content-Length");
        } else {
            Matcher range = RANGE.matcher(String.valueOf(response.header("Content-Range")));
            if (!range.matches() || Long.parseLong(range.group(1)) > earlierSize) {
                throw new IOException("the response has an invalid Content-Range");
            }
            offset = Long.parseLong(range.group(1));
            length = Long.parseLong(range.group(2));
        }
        directory.prepare(digest, offset, Math.max(0, length - offset));
    }

    /** Copies for one turn, and returns whether the body is complete. A broken link throws only if nothing was gained. */
    boolean advance(long millis) throws IOException, StorageException {
        long end = System.nanoTime() + TimeUnit.MILLISECONDS.toNanos(millis);
        try (FileOutputStream out = new FileOutputStream(directory.file(digest), true)) {
            for (int count = read(); count >= 0; count = read()) {
                out.write(buffer, 0, count);
                offset += count;
                if (System.nanoTime() - end >= 0) {
                    break;
                }
            }
            out.getFD().sync();
        } catch (IOException e) {
            throw directory.failure(e);
        }
        if (response.stream.isFinished() && offset >= length) {
            return true;
        }
        if (hasEnded() && offset <= earlierSize) {
            throw new IOException("the download broke off without progress", breakage);
        }
        return false;
    }

    boolean hasEnded() {
        return breakage != null || response.stream.isFinished();
    }

    boolean isIntact() throws StorageException {
        return (length < 0 || offset == length) && directory.isIntact(digest);
    }

    /** Keeps the link's errors apart from the file's. */
    private int read() {
        try {
            return response.stream.read(buffer);
        } catch (IOException e) {
            breakage = e;
            return -1;
        }
    }
}
