// Sends rounds of direct, group, replacing and cancelled messages to a fleet, and prints the gateway's answers.

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.nio.charset.StandardCharsets;
import java.util.Map;
import java.util.TreeMap;
import javax.jms.Connection;
import javax.jms.JMSException;
import javax.jms.Message;
import javax.jms.MessageConsumer;
import javax.jms.MessageProducer;
import javax.jms.Queue;
import javax.jms.Session;

/**
 * Reads one command from each line. `send KIND ADDRESS TEXT` and `cancel ID` print the new message's id, `commit` prints itself,
 * and `answer` prints the correlation id and text of the next answer. KIND is `plain`, `summary` or `replacing`.
 * `set NAME VALUE` gives all later messages a property, and prints itself.
 */
final class Rollout {
    private final Session session;
    private final MessageProducer producer;
    private final Queue answers;
    private final MessageConsumer consumer;
    private final Map<String, String> properties = new TreeMap<>();

    private Rollout(Connection connection) throws JMSException {
        session = connection.createSession(Session.SESSION_TRANSACTED);
        producer = session.createProducer(null);
        answers = session.createQueue("DEV.QUEUE.1");
        consumer = session.createConsumer(answers);
    }

    public static void main(String[] args) throws JMSException, IOException {
        try (Connection connection = Rig.connect()) {
            Rollout rollout = new Rollout(connection);
            BufferedReader input = new BufferedReader(new InputStreamReader(System.in, StandardCharsets.UTF_8));
            for (String line = input.readLine(); line != null; line = input.readLine()) {
                System.out.println(rollout.run(line.split(" ", 4)));
            }
        }
    }

    private String run(String[] words) throws JMSException {
        switch (words[0]) {
            case "send":
                return send(words[1], words[2], words[3]);
            case "cancel":
                return send("plain", "SYSTEM.MQE.CANCEL", words[1]);
            case "set":
                properties.put(words[1], words[2]);
                return words[0];
            case "answer":
                Message answer = consumer.receive(Rig.WAIT_MS);
                return answer.getJMSCorrelationID() + " " + answer.getBody(String.class).replace('\n', ' ');
            default:
                session.commit();
                return words[0];
        }
    }

    private String send(String kind, String address, String text) throws JMSException {
        Message message = session.createTextMessage(text);
        message.setJMSReplyTo(answers);
        if (!kind.equals("plain")) {
            message.setBooleanProperty("mqe_summary", true);
        }
        if (kind.equals("replacing")) {
            message.setStringProperty("mqe_replace", "list");
        }
        for (Map.Entry<String, String> property : properties.entrySet()) {
            message.setStringProperty(property.getKey(), property.getValue());
        }
        producer.send(session.createQueue("queue://GATE1/" + address), message);
        return message.getJMSMessageID();
    }
}
