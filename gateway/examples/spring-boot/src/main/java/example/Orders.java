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

/** Sends orders to devices and logs their replies. */
@SpringBootApplication
public class Orders implements ApplicationRunner {
    private static final Logger LOG = LoggerFactory.getLogger(Orders.class);
    private static final long RETRY_MS = 1000;

    private final JmsTemplate jms;
    @Value("${orders.destination-prefix}")
    private String destinationPrefix;
    @Value("${orders.replies}")
    private String replies;
    @Value("${orders.count}")
    private int count;
    @Value("${orders.devices}")
    private int devices;
    @Value("${orders.first-device}")
    private int firstDevice;

    Orders(JmsTemplate jms) {
        this.jms = jms;
    }

    public static void main(String[] args) {
        SpringApplication.run(Orders.class, args);
    }

    @Override
    public void run(ApplicationArguments args) throws InterruptedException {
        for (int number = 1; number <= count; number++) {
            for (int device = firstDevice; device < firstDevice + devices; device++) {
                send(String.format("DEV%05d", device), "order " + number);
            }
        }
    }

    /** Retries until the gateway has stored the order. If only its confirmation was lost, the order is sent twice. */
    private void send(String device, String order) throws InterruptedException {
        while (true) {
            try {
                jms.send(destinationPrefix + device, session -> {
                    Message message = session.createTextMessage(order);
                    message.setJMSReplyTo(session.createQueue(replies));
                    return message;
                });
                LOG.info("sent to {}: {}", device, order);
                return;
            } catch (JmsException e) {
                LOG.warn("retrying {} for {}: {}", order, device, e.getMessage());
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
