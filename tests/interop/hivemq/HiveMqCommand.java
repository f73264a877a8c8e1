import static java.nio.charset.StandardCharsets.UTF_8;

import com.hivemq.client.mqtt.datatypes.MqttQos;
import com.hivemq.client.mqtt.mqtt5.Mqtt5Client;
import java.net.URI;
import java.util.concurrent.CompletableFuture;

/**
 * Devices on HiveMQ's client that each print one command and publish "done".
 * Arguments, repeated for each device: URL ID USER PASSWORD FILTER TOPIC.
 */
public final class HiveMqCommand {
    public static void main(String[] args) {
        // The library's threads would keep the JVM running after a failure.
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            System.exit(1);
        });
        for (int i = 0; i < args.length; i += 6) {
            run(URI.create(args[i]), args[i + 1], args[i + 2], args[i + 3], args[i + 4], args[i + 5]);
        }
        System.exit(0);
    }

    private static void run(URI url, String id, String user, String password, String filter, String topic) {
        var builder = Mqtt5Client.builder().identifier(id).serverHost(url.getHost()).serverPort(url.getPort());
        var client = (url.getScheme().equals("ws") ? builder.webSocketWithDefaultConfig() : builder).buildAsync();
        client.connectWith().simpleAuth().username(user).password(password.getBytes(UTF_8)).applySimpleAuth().send().join();
        var command = new CompletableFuture<byte[]>();
        client.subscribeWith().topicFilter(filter).qos(MqttQos.AT_LEAST_ONCE)
            .callback(message -> command.complete(message.getPayloadAsBytes())).send().join();
        System.out.println(new String(command.join(), UTF_8));
        client.toBlocking().publishWith().topic(topic).qos(MqttQos.AT_LEAST_ONCE).payload("done".getBytes(UTF_8)).send();
        client.disconnect().join();
    }
}
