// Runs ActiveMQ Artemis with a synced journal in the working directory. Arguments: PORT JOURNAL_BUFFER_NANOSECONDS.

import org.apache.activemq.artemis.core.config.impl.ConfigurationImpl;
import org.apache.activemq.artemis.core.server.JournalType;
import org.apache.activemq.artemis.core.server.embedded.EmbeddedActiveMQ;

final class Artemis {
    private Artemis() { }

    public static void main(String[] args) throws Exception {
        new EmbeddedActiveMQ().setConfiguration(new ConfigurationImpl()
                .setSecurityEnabled(false)
                .setJournalType(JournalType.NIO)
                .setJournalDatasync(true)
                .setJournalSyncTransactional(true)
                .setJournalPoolFiles(-1)
                // By default, producers block for as long as the disk is more than 90 % full.
                .setMaxDiskUsage(-1)
                .setJournalBufferTimeout_NIO(Integer.parseInt(args[1]))
                .addAcceptorConfiguration("bench", "tcp://127.0.0.1:" + args[0] + "?protocols=CORE")).start();
        System.out.println("ready");
        Thread.currentThread().join();
    }
}
