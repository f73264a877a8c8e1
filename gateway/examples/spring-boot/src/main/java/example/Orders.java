package example;

import jakarta.jms.Message;
import org.slf4j.Logger;
import org.slf4j.LoggerFactory;
import org.springframework.beans.factory.annotation.Value;
import org.springframework.boot.ApplicationArguments;
import org.springframework.boot.ApplicationRunner;
import org.springframework.boot.SpringApplication;
import org.springframework.boot.autoconfigure.SpringBootApplication;
import org.springframework.jms.JmsException;
import org.springframework.jms.annotation.JmsListener;
import org.springframework.jms.core.JmsTemplate;

/** Sends orders to a device and logs its replies. */
@SpringBootApplication
public class Orders implements ApplicationRunner {
    private static final Logger LOG = LoggerFactory.getLogger(Orders.class);
    private static final long RETRY_MS = 1000;

    private final JmsTemplate jms;
    @Value("${orders.destination}")
    private String destination;
    @Value("${orders.replies}")
    private String replies;
    @Value("${orders.count}")
    private int count;

    Orders(JmsTemplate jms) {
        this.jms = jms;
    }

    public static void main(String[] args) {
        SpringApplication.run(Orders.class, args);
    }

    @Override
    public void run(ApplicationArguments args) throws InterruptedException {
        for (int number = 1; number <= count; number++) {
            send("order " + number);
        }
    }

    /** Retries until the gateway has stored the order. If only its confirmation was lost, the order is sent twice. */
    private void send(String order) throws InterruptedException {
        while (true) {
            try {
                jms.send(destination, session -> {
                    Message message = session.createTextMessage(order);
                    message.setJMSReplyTo(session.createQueue(replies));
                    return message;
                });
                LOG.info("sent: {}", order);
                return;
            } catch (JmsException e) {
                LOG.warn("retrying {}: {}", order, e.getMessage());
                Thread.sleep(RETRY_MS);
            }
        }
    }

    /** Spring commits after this method returns, and reconnects when the connection fails. */
    @JmsListener(destination = "${orders.replies}")
    void onReply(String reply) {
        LOG.info("reply: {}", reply);
    }
}
