package mqe.device;

import static mqe.device.MockGateway.digest;
import static mqe.device.MockGateway.response;
import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertFalse;
import static org.junit.jupiter.api.Assertions.assertThrows;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.io.File;
import java.io.IOException;
import java.nio.charset.StandardCharsets;
import java.nio.file.Files;
import java.nio.file.StandardCopyOption;
import java.nio.file.attribute.PosixFilePermissions;
import java.sql.Connection;
import java.sql.DriverManager;
import java.util.ArrayList;
import java.util.Arrays;
import java.util.Collections;
import java.util.List;
import org.junit.jupiter.api.Test;

class DownloadTest extends Fixture {
    private static final String BODY = String.join("", Collections.nCopies(100, "0123456789"));
    private static final String SHA = "Mq-Sha256: " + digest(BODY);

    @Test
    void cutResumesThroughTheBodyRouteWithoutDelay() throws Exception {
        reopen(options(gateway.url()).backoffMillis(3_000_000, 3_000_000));
        gateway.add("u1", BODY);
        gateway.cuts.addAll(Arrays.asList(100, 100, 100));
        expect(BODY);
        assertEquals(BODY.length() + 3, gateway.served.get());
        assertEquals(3, gateway.requests("u1/body").size());
        assertItems(gateway.requests("overtake"));
    }

    @Test
    void truncatedHeadersAreNotTrusted() throws Exception {
        String whole = "HTTP/1.1 200 X\r\nContent-Length: 1000\r\n" + SHA + "\r\nX-Truncated: yes\r\nMq-Uid: u1\r\n\r\n";
        for (int length = 1; length <= whole.length(); length++) {
            gateway.script("/next", whole.substring(0, length));
        }
        gateway.add("u1", BODY);
        expect(BODY);
        assertItems(gateway.requests("/body"));
    }

    @Test
    void closeEndsASilentDownloadAndARestartResumesIt() throws Exception {
        reopen(options(gateway.url()).timeoutMillis(3_000_000));
        gateway.script("/next", partial("u1"));
        runUntil(this::record, () -> part(BODY).length() == 400);
        gateway.add("u1", BODY);
        expect(BODY);
        assertEquals(601, gateway.served.get());
        assertItems(gateway.requests("/body"));
    }

    @Test
    void outboxIsSentDuringADownload() throws Exception {
        gateway.script("/next", partial("u1"));
        runUntil(this::record, () -> {
            if (part(BODY).length() == 400 && device.pending(1).isEmpty() && gateway.puts().isEmpty()) {
                send("sale");
            }
            return seen("/queues/", 1).call();
        });
        assertEquals("sale", gateway.requests("/queues/").get(0).body);
    }

    @Test
    void takeoverResumesAtTheOtherAddress() throws Exception {
        try (MockGateway first = new MockGateway()) {
            first.script("/next", partial("u1", "X-Truncated: yes"));
            first.script("/body", response(503, ""));
            gateway.counter.set(1);
            gateway.add("u1", BODY);
            reopen(options(first.url() + "," + gateway.url()));
            expect(BODY);
            assertEquals(601, gateway.served.get());
        }
    }

    @Test
    void cancelledDownloadIsDiscarded() throws Exception {
        gateway.script("/next", partial("u1", "X-Truncated: yes"), message("u2", "b"));
        gateway.script("/body", response(410, "{\"error\":\"gone\",\"cause\":\"cancelled\"}"));
        expect("b");
    }

    @Test
    void movedMessageResumesUnderItsNewUid() throws Exception {
        gateway.script("/next", partial("u1", "X-Truncated: yes"));
        gateway.add("u2", BODY);
        expect(BODY);
        assertEquals(601, gateway.served.get());
    }

    @Test
    void otherMessageAfterARestartKeepsThePartialFile() throws Exception {
        leave(BODY, BODY.substring(0, 400));
        gateway.add("u2", "another");
        gateway.add("u1", BODY);
        expect("another", BODY);
        assertEquals(601 + "another".length(), gateway.served.get());
    }

    @Test
    void wholeBodyInResponseToARangeReplacesTheFile() throws Exception {
        gateway.script("/next", partial("u1", "X-Truncated: yes"), partial("u2", "X-Truncated: yes"));
        gateway.script("u1/body", message("u1", BODY, SHA));
        gateway.downloads.put("u2", "converted");
        expect(BODY, "converted");
    }

    @Test
    void damagedFileIsFetchedAgain() throws Exception {
        leave(BODY, "zeros");
        gateway.add("u1", BODY);
        expect(BODY);
        leave("b", "too long");
        gateway.add("u2", "b");
        expect(BODY, "b");
    }

    @Test
    void corruptMessageIsRejected() throws Exception {
        String corrupt = message("u1", "other", SHA);
        gateway.script("/next", message("u0", "a", "Mq-Sha256: ../" + digest("a").substring(3)), corrupt, message("u2", "b"));
        gateway.script("/body", corrupt, corrupt);
        expect("b");
        assertEquals(1, gateway.requests("u1/reject?reason=2195").size());
        assertItems(gateway.requests("u0"));
    }

    @Test
    void storedAndExpiredMessagesAreNotRead() throws Exception {
        gateway.script("/next", message("u1", "a"), partial("u1"), partial("u2", "Mq-Expiry: 0"));
        runUntil(this::record, seen("u2/release", 1));
        assertEquals(2, gateway.requests("DELETE").size());
        assertFalse(downloads().exists());
    }

    @Test
    void staleFilesAreBoundedAndRemovedWhenNothingWaits() throws Exception {
        for (int i = 0; i < 9; i++) {
            leave("stale " + i, "x");
        }
        assertTrue(new File(downloads(), "foreign.part").createNewFile());
        gateway.add("u1", BODY);
        runUntil(this::record, seen("/next", 2));
        assertEquals(4, files().size());
        gateway.script("/next", response(204, ""));
        runUntil(this::record, seen("/next", 4));
        assertItems(files(), "foreign.part");
    }

    @Test
    void fullDiskIsAnErrorAndLosesNothing() throws Exception {
        leave(BODY, BODY.substring(0, 400));
        gateway.script("/next", response(206, "9", "Mq-Uid: u1", SHA, "Content-Range: bytes 399-399/999999999999999"));
        assertTrue(assertThrows(StorageException.class, () -> device.run(this::record)).getMessage().contains("the disk lacks"));
        gateway.add("u1", BODY);
        expect(BODY);
        assertEquals(602, gateway.served.get());
    }

    @Test
    void urgentMessagesOvertakeEachOther() throws Exception {
        reopen(options(gateway.url()).overtaking(true));
        gateway.add("u1", BODY);
        gateway.cuts.add(400);
        gateway.downloads.put("u2", "urgent");
        String urgent = message("u2", "urgent", "Mq-Sha256: " + digest("urgent"), "X-Truncated: yes");
        gateway.script("overtake=u1", urgent.substring(0, urgent.length() - 2));
        gateway.script("overtake=u2", message("u3", "alarm"));
        expect("alarm", "urgent", BODY);
        assertEquals(BODY.length() + 1 + 3, gateway.served.get());
    }

    @Test
    void urgentMessagePassesAnOpenResponse() throws Exception {
        DeviceOptions options = options(gateway.url()).overtaking(true);
        options.turnMillis = 0;
        reopen(options);
        gateway.add("u1", BODY);
        gateway.script("overtake=u1", message("u2", "alarm"), response(503, ""));
        expect("alarm", BODY);
        assertEquals(BODY.length(), gateway.served.get());
    }

    @Test
    void overtakingConfirmsTheLastUidAtStartup() throws Exception {
        gateway.script("/next", message("u1", "a"));
        runUntil(this::record, seen("/next", 2));
        reopen(options(gateway.url()).overtaking(true));
        runUntil(this::record, seen("/next", 3));
        assertEquals(2, gateway.requests("DELETE").size());
    }

    @Test
    void olderGatewayTakesOverADownload() throws Exception {
        reopen(options(gateway.url()).overtaking(true));
        gateway.script("/next", partial("u1", "X-Truncated: yes"), message("u1", BODY));
        expect(BODY);
        assertItems(gateway.requests("/body"));
    }

    @Test
    void handlerThatMovedTheFileAndFailedGetsItAgain() throws Exception {
        reopen(options(gateway.url()).bodyFiles(true).downloadDirectory(directory.resolve("chosen").toFile()));
        gateway.add("u1", BODY);
        assertThrows(IllegalStateException.class, () -> device.run((message, transaction) -> {
            move(message);
            message.body();
        }));
        gateway.script("/next", message("u2", "short"));
        runUntil((message, transaction) -> {
            record(message, transaction);
            move(message);
        }, seen("DELETE", 2));
        assertItems(ledger(), "short", BODY);
        assertItems(Files.readAllLines(directory.resolve("u1")), BODY);
        assertItems(Files.readAllLines(directory.resolve("u2")), "short");
        assertTrue(directory.resolve("chosen").toFile().delete());
    }

    @Test
    void releasedMessageKeepsItsFileAndABodyOutlivesTheHandler() throws Exception {
        gateway.script("/release", response(204, ""));
        gateway.add("u1", BODY);
        List<Message> kept = new ArrayList<>();
        runUntil((message, transaction) -> {
            kept.add(message);
            if (kept.size() == 1) {
                transaction.release(0);
            }
        }, seen("DELETE", 1));
        assertEquals(BODY.length() + 1, gateway.served.get());
        assertEquals(BODY, kept.get(1).text());
        assertThrows(IllegalStateException.class, kept.get(1)::file);
    }

    @Test
    void databaseInMemoryGetsAPrivateDirectory() throws Exception {
        try (Connection memory = DriverManager.getConnection("jdbc:sqlite::memory:")) {
            device = Device.open(options(gateway.url()).bodyFiles(true), new JdbcStorage(memory));
            gateway.add("u1", BODY);
            device.run((message, transaction) -> {
                File parent = message.file().getParentFile();
                assertEquals("rwx------", PosixFilePermissions.toString(Files.getPosixFilePermissions(parent.toPath())));
                device.close();
            });
        }
    }

    /** Returns a response that is silent after 400 bytes, or closes with the header X-Truncated. */
    private static String partial(String uid, String... headers) {
        String[] all = Arrays.copyOf(headers, headers.length + 1);
        all[headers.length] = SHA;
        String whole = message(uid, BODY, all);
        return whole.substring(0, whole.length() - 600);
    }

    private void expect(Object... bodies) throws Exception {
        runUntil(this::record, seen("DELETE", bodies.length));
        assertItems(ledger(), bodies);
        assertItems(files());
    }

    private void move(Message message) {
        try {
            Files.move(message.file().toPath(), directory.resolve(message.uid()), StandardCopyOption.ATOMIC_MOVE);
        } catch (IOException e) {
            throw new AssertionError(e);
        }
    }

    /** Creates the file that an earlier run would have left. */
    private void leave(String body, String content) throws IOException {
        Files.createDirectories(downloads().toPath());
        Files.write(part(body).toPath(), content.getBytes(StandardCharsets.UTF_8));
    }

    private File downloads() {
        return directory.resolve("till.db-downloads").toFile();
    }

    private File part(String body) {
        return new File(downloads(), digest(body) + ".part");
    }

    private List<String> files() {
        return Arrays.asList(downloads().list());
    }
}
