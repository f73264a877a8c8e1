// Runs the Joram JMS conformance tests against the gateway, and prints one line for each: "pass NAME" or "fail NAME: CAUSE".

import com.ibm.mq.jms.MQQueue;
import com.ibm.mq.jms.MQQueueConnectionFactory;
import com.ibm.mq.jms.MQTopic;
import com.ibm.mq.jms.MQTopicConnectionFactory;
import java.lang.reflect.Proxy;
import java.util.Collections;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import javax.naming.Context;
import junit.framework.Test;
import junit.framework.TestCase;
import junit.framework.TestFailure;
import junit.framework.TestResult;
import junit.framework.TestSuite;
import org.objectweb.jtests.jms.admin.Admin;

/** The tests create this class by the name in provider.properties. */
public final class Joram implements Admin {
    private static final List<String> SUITES = List.of("connection.ConnectionTest", "connection.TopicConnectionTest",
            "message.headers.MessageHeaderTest", "message.MessageBodyTest", "message.MessageDefaultTest",
            "message.MessageTypeTest", "message.properties.JMSXPropertyTest",
            "message.properties.MessagePropertyConversionTest", "message.properties.MessagePropertyTest",
            "queue.QueueBrowserTest", "queue.TemporaryQueueTest", "selector.SelectorSyntaxTest", "selector.SelectorTest",
            "session.QueueSessionTest", "session.SessionTest", "session.TopicSessionTest", "session.UnifiedSessionTest",
            "topic.TemporaryTopicTest");
    private static final Map<String, Object> NAMES = new HashMap<>();

    public static void main(String[] args) throws ClassNotFoundException {
        for (String suite : SUITES) {
            Class<?> tests = Class.forName("org.objectweb.jtests.jms.conform." + suite);
            for (Test test : Collections.list(new TestSuite(tests.asSubclass(TestCase.class)).tests())) {
                TestResult result = new TestResult();
                test.run(result);
                List<TestFailure> failures = Collections.list(result.errors());
                failures.addAll(Collections.list(result.failures()));
                String name = suite.substring(suite.lastIndexOf('.') + 1) + "." + test.toString().split("\\(")[0];
                System.out.println(failures.isEmpty() ? "pass " + name
                        : "fail " + name + ": " + failures.get(0).thrownException().toString().replace('\n', ' '));
            }
        }
        System.exit(0);
    }

    @Override
    public String getName() {
        return "mqe-gateway";
    }

    @Override
    public Context createContext() {
        return (Context) Proxy.newProxyInstance(getClass().getClassLoader(), new Class<?>[] {Context.class},
                (context, method, args) -> "lookup".equals(method.getName()) ? NAMES.get(args[0].toString()) : null);
    }

    @Override
    public void createConnectionFactory(String name) {
        Rig.unchecked(() -> NAMES.put(name, Rig.factory()));
    }

    @Override
    public void createQueueConnectionFactory(String name) {
        Rig.unchecked(() -> NAMES.put(name, Rig.configure(new MQQueueConnectionFactory())));
    }

    @Override
    public void createTopicConnectionFactory(String name) {
        Rig.unchecked(() -> NAMES.put(name, Rig.configure(new MQTopicConnectionFactory())));
    }

    @Override
    public void createQueue(String name) {
        Rig.unchecked(() -> NAMES.put(name, new MQQueue("QM1", Rig.queue("").getQueueName())));
    }

    @Override
    public void createTopic(String name) {
        Rig.unchecked(() -> NAMES.put(name, new MQTopic(name)));
    }

    // Each test gets new queues, and the gateway is already running.
    @Override public void deleteQueue(String name) { }
    @Override public void deleteTopic(String name) { }
    @Override public void deleteConnectionFactory(String name) { }
    @Override public void deleteQueueConnectionFactory(String name) { }
    @Override public void deleteTopicConnectionFactory(String name) { }
    @Override public void startServer() { }
    @Override public void stopServer() { }
    @Override public void start() { }
    @Override public void stop() { }
}
