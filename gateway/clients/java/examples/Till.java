import java.sql.Connection;
import java.sql.DriverManager;
import mqe.device.Device;
import mqe.device.DeviceOptions;
import mqe.device.JdbcStorage;
import mqe.device.OutgoingMessage;

public class Till {
    public static void main(String[] args) throws Exception {
        DeviceOptions options = new DeviceOptions(args[0], args[1]).token(System.getenv("MQE_TOKEN")).proxy(System.getenv("MQE_PROXY"));
        try (Connection db = DriverManager.getConnection("jdbc:sqlite:" + args[2])) {
            JdbcStorage storage = new JdbcStorage(db);
            storage.execute("CREATE TABLE IF NOT EXISTS ledger (body TEXT, shop TEXT)");
            Device.open(options, storage).run((message, transaction) -> {
                storage.execute("INSERT INTO ledger VALUES (?, ?)", message.text(), message.properties().get("shop"));
                if (message.replyTo() != null) {
                    transaction.reply(message, OutgoingMessage.text("done " + message.text()));
                }
                if (message.wantsResult()) {
                    transaction.reportApplied(message);
                }
            });
        }
    }
}
