// Sends a file as one message, as the guide to large messages does with `send`.

import java.io.IOException;
import java.nio.file.Files;
import java.nio.file.Paths;
import javax.jms.BytesMessage;
import javax.jms.Connection;
import javax.jms.JMSException;
import javax.jms.Session;

/** Takes `ADDRESS FILE`. */
final class Update {
    private Update() { }

    public static void main(String[] args) throws JMSException, IOException {
        try (Connection connection = Rig.connect()) {
            Session session = connection.createSession();
            BytesMessage message = session.createBytesMessage();
            message.writeBytes(Files.readAllBytes(Paths.get(args[1])));
            session.createProducer(session.createQueue("queue://GATE1/" + args[0])).send(message);
        }
    }
}
