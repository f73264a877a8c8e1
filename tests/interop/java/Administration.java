// What an administrator's program does with IBM's PCFMessageAgent: names, queues, statuses, connections; a queue is made, changed
// and deleted; and what is refused says why. Each check prints a line; the last line says how many passed and failed.
//
// Usage: Administration PORT

import com.ibm.mq.MQMessage;
import com.ibm.mq.MQQueue;
import com.ibm.mq.MQQueueManager;
import com.ibm.mq.constants.CMQC;
import com.ibm.mq.constants.CMQCFC;
import com.ibm.mq.constants.CMQZC;
import com.ibm.mq.headers.pcf.MQCFBS;
import com.ibm.mq.headers.pcf.PCFException;
import com.ibm.mq.headers.pcf.PCFMessage;
import com.ibm.mq.headers.pcf.PCFMessageAgent;
import java.util.Arrays;
import java.util.HashSet;
import java.util.List;
import java.util.Set;

public final class Administration {
    static final String QUEUE = "MADE.BY.PCF";
    static int passed;
    static int failed;
    static PCFMessageAgent agent;
    static MQQueueManager queueManager;

    interface Body {
        void run() throws Exception;
    }

    static void check(String name, Body body) {
        try {
            body.run();
            passed++;
            System.out.println("ok " + name);
        } catch (Throwable e) {
            failed++;
            System.out.println("FAILED " + name + ": " + e);
            e.printStackTrace(System.out);
        }
    }

    static void same(Object expected, Object found) {
        if (!expected.equals(found)) throw new AssertionError("expected " + expected + ", found " + found);
    }

    static void reason(int expected, PCFMessage request) throws Exception {
        try {
            agent.send(request);
        } catch (PCFException e) {
            same(expected, e.getReason());
            return;
        }
        throw new AssertionError("expected reason " + expected + ", but the command succeeded");
    }

    static PCFMessage queue(int command, String name) {
        PCFMessage request = new PCFMessage(command);
        request.addParameter(CMQC.MQCA_Q_NAME, name);
        return request;
    }

    static Set<String> names(PCFMessage request, int list) throws Exception {
        PCFMessage[] answers = agent.send(request);
        same(1, answers.length);
        Set<String> names = new HashSet<>();
        for (String name : answers[0].getStringListParameterValue(list)) names.add(name.trim());
        return names;
    }

    static void inquire() {
        check("ping", () -> agent.send(new PCFMessage(CMQCFC.MQCMD_PING_Q_MGR)));
        check("queue manager", () -> {
            PCFMessage answer = agent.send(new PCFMessage(CMQCFC.MQCMD_INQUIRE_Q_MGR))[0];
            same("QM1", answer.getStringParameterValue(CMQC.MQCA_Q_MGR_NAME).trim());
            same("SYSTEM.ADMIN.COMMAND.QUEUE", answer.getStringParameterValue(CMQC.MQCA_COMMAND_INPUT_Q_NAME).trim());
        });
        check("queue manager status", () -> {
            PCFMessage answer = agent.send(new PCFMessage(CMQCFC.MQCMD_INQUIRE_Q_MGR_STATUS))[0];
            same(CMQCFC.MQQMSTA_RUNNING, answer.getIntParameterValue(CMQCFC.MQIACF_Q_MGR_STATUS));
            same(CMQC.MQSVC_STATUS_RUNNING, answer.getIntParameterValue(CMQCFC.MQIACF_CMD_SERVER_STATUS));
        });
        check("listener and channel status", () -> {
            PCFMessage listeners = new PCFMessage(CMQCFC.MQCMD_INQUIRE_LISTENER_STATUS);
            listeners.addParameter(CMQCFC.MQCACH_LISTENER_NAME, "*");
            same(CMQC.MQSVC_STATUS_RUNNING, agent.send(listeners)[0].getIntParameterValue(CMQCFC.MQIACH_LISTENER_STATUS));
            PCFMessage channels = new PCFMessage(CMQCFC.MQCMD_INQUIRE_CHANNEL_STATUS);
            channels.addParameter(CMQCFC.MQCACH_CHANNEL_NAME, "DEV.ADMIN.*");
            same(CMQCFC.MQCHS_RUNNING, agent.send(channels)[0].getIntParameterValue(CMQCFC.MQIACH_CHANNEL_STATUS));
        });
        check("queue names", () -> {
            Set<String> found = names(queue(CMQCFC.MQCMD_INQUIRE_Q_NAMES, "DEV.*"), CMQCFC.MQCACF_Q_NAMES);
            same(Set.of("DEV.QUEUE.1", "DEV.QUEUE.2", "DEV.QUEUE.3", "DEV.DEAD.LETTER.QUEUE",
                "DEV.APP.MODEL.QUEUE"), found);
        });
        check("queues with a filter", () -> {
            PCFMessage request = queue(CMQCFC.MQCMD_INQUIRE_Q, "*");
            request.addParameter(CMQC.MQIA_Q_TYPE, CMQC.MQQT_LOCAL);
            request.addParameter(CMQCFC.MQIACF_Q_ATTRS,
                new int[] {CMQC.MQCA_Q_NAME, CMQC.MQIA_CURRENT_Q_DEPTH, CMQC.MQIA_USAGE});
            request.addFilterParameter(CMQC.MQIA_USAGE, CMQCFC.MQCFOP_EQUAL, CMQC.MQUS_TRANSMISSION);
            PCFMessage[] answers = agent.send(request);
            same(2, answers.length);
            same("GATE1", answers[0].getStringParameterValue(CMQC.MQCA_Q_NAME).trim());
            same("SYSTEM.CLUSTER.TRANSMIT.QUEUE", answers[1].getStringParameterValue(CMQC.MQCA_Q_NAME).trim());
            same(0, answers[0].getIntParameterValue(CMQC.MQIA_CURRENT_Q_DEPTH));
        });
        check("channel names", () -> {
            PCFMessage request = new PCFMessage(CMQCFC.MQCMD_INQUIRE_CHANNEL_NAMES);
            request.addParameter(CMQCFC.MQCACH_CHANNEL_NAME, "DEV.*");
            same(Set.of("DEV.APP.SVRCONN", "DEV.ADMIN.SVRCONN"), names(request, CMQCFC.MQCACH_CHANNEL_NAMES));
        });
        check("topic names", () -> {
            PCFMessage request = new PCFMessage(CMQCFC.MQCMD_INQUIRE_TOPIC_NAMES);
            request.addParameter(CMQC.MQCA_TOPIC_NAME, "*");
            same(true, names(request, CMQCFC.MQCACF_TOPIC_NAMES).contains("SYSTEM.DEFAULT.TOPIC"));
        });
        check("what a user may do", () -> {
            PCFMessage request = new PCFMessage(CMQCFC.MQCMD_INQUIRE_ENTITY_AUTH);
            request.addParameter(CMQCFC.MQIACF_AUTH_OPTIONS, CMQCFC.MQAUTHOPT_CUMULATIVE);
            request.addParameter(CMQCFC.MQCACF_ENTITY_NAME, "app");
            request.addParameter(CMQCFC.MQIACF_ENTITY_TYPE, CMQZC.MQZAET_PRINCIPAL);
            request.addParameter(CMQCFC.MQIACF_OBJECT_TYPE, CMQC.MQOT_Q);
            request.addParameter(CMQCFC.MQCACF_OBJECT_NAME, "DEV.QUEUE.1");
            int[] may = agent.send(request)[0].getIntListParameterValue(CMQCFC.MQIACF_AUTHORIZATION_LIST);
            same(true, Arrays.stream(may).anyMatch(one -> one == CMQCFC.MQAUTH_OUTPUT));
            same(false, Arrays.stream(may).anyMatch(one -> one == CMQCFC.MQAUTH_DELETE));
        });
        check("connections", () -> {
            PCFMessage request = new PCFMessage(CMQCFC.MQCMD_INQUIRE_CONNECTION);
            request.addParameter(new MQCFBS(CMQCFC.MQBACF_GENERIC_CONNECTION_ID, new byte[0]));
            PCFMessage[] answers = agent.send(request);
            same(true, answers.length >= 1);
            for (PCFMessage answer : answers) same(24, answer.getBytesParameterValue(CMQCFC.MQBACF_CONNECTION_ID).length);
        });
    }

    static void define() {
        check("create", () -> {
            PCFMessage request = queue(CMQCFC.MQCMD_CREATE_Q, QUEUE);
            request.addParameter(CMQC.MQIA_Q_TYPE, CMQC.MQQT_LOCAL);
            request.addParameter(CMQC.MQCA_Q_DESC, "made by a program");
            request.addParameter(CMQC.MQIA_MAX_Q_DEPTH, 77);
            agent.send(request);
        });
        check("create again", () -> {
            PCFMessage request = queue(CMQCFC.MQCMD_CREATE_Q, QUEUE);
            request.addParameter(CMQC.MQIA_Q_TYPE, CMQC.MQQT_LOCAL);
            reason(CMQCFC.MQRCCF_OBJECT_ALREADY_EXISTS, request);
        });
        check("copy to another type", () -> {
            PCFMessage request = new PCFMessage(CMQCFC.MQCMD_COPY_Q);
            request.addParameter(CMQCFC.MQCACF_FROM_Q_NAME, QUEUE);
            request.addParameter(CMQCFC.MQCACF_TO_Q_NAME, "ALIAS");
            request.addParameter(CMQC.MQIA_Q_TYPE, CMQC.MQQT_ALIAS);
            reason(CMQCFC.MQRCCF_LIKE_OBJECT_WRONG_TYPE, request);
        });
        check("change", () -> {
            PCFMessage request = queue(CMQCFC.MQCMD_CHANGE_Q, QUEUE);
            request.addParameter(CMQC.MQIA_Q_TYPE, CMQC.MQQT_LOCAL);
            request.addParameter(CMQC.MQIA_MAX_Q_DEPTH, 78);
            agent.send(request);
            PCFMessage answer = agent.send(queue(CMQCFC.MQCMD_INQUIRE_Q, QUEUE))[0];
            same(78, answer.getIntParameterValue(CMQC.MQIA_MAX_Q_DEPTH));
            same("made by a program", answer.getStringParameterValue(CMQC.MQCA_Q_DESC).trim());
        });
        check("status and handles", () -> {
            MQQueue opened = Common.open(queueManager, QUEUE, CMQC.MQOO_OUTPUT);
            opened.put(new MQMessage());
            PCFMessage status = agent.send(queue(CMQCFC.MQCMD_INQUIRE_Q_STATUS, QUEUE))[0];
            same(1, status.getIntParameterValue(CMQC.MQIA_CURRENT_Q_DEPTH));
            same(1, status.getIntParameterValue(CMQC.MQIA_OPEN_OUTPUT_COUNT));
            PCFMessage request = queue(CMQCFC.MQCMD_INQUIRE_Q_STATUS, QUEUE);
            request.addParameter(CMQCFC.MQIACF_Q_STATUS_TYPE, CMQCFC.MQIACF_Q_HANDLE);
            same(1, agent.send(request).length);
            opened.close();
        });
        check("clear and delete", () -> {
            PCFMessage delete = queue(CMQCFC.MQCMD_DELETE_Q, QUEUE);
            reason(CMQC.MQRC_Q_NOT_EMPTY, delete);
            agent.send(queue(CMQCFC.MQCMD_CLEAR_Q, QUEUE));
            agent.send(delete);
            reason(CMQC.MQRC_UNKNOWN_OBJECT_NAME, queue(CMQCFC.MQCMD_INQUIRE_Q, QUEUE));
        });
    }

    static void refuse() {
        check("no such parameter", () -> {
            PCFMessage request = queue(CMQCFC.MQCMD_CREATE_Q, QUEUE);
            request.addParameter(CMQC.MQIA_Q_TYPE, CMQC.MQQT_LOCAL);
            request.addParameter(1_999, 1);
            reason(CMQCFC.MQRCCF_CFIN_PARM_ID_ERROR, request);
        });
        check("nothing that runs", () -> {
            PCFMessage request = new PCFMessage(CMQCFC.MQCMD_INQUIRE_LISTENER_STATUS);
            request.addParameter(CMQCFC.MQCACH_LISTENER_NAME, "NONE.*");
            reason(CMQCFC.MQRCCF_LSTR_STATUS_NOT_FOUND, request);
        });
        check("commands as text", () -> {
            PCFMessage request = new PCFMessage(CMQCFC.MQCMD_ESCAPE);
            request.addParameter(CMQCFC.MQIACF_ESCAPE_TYPE, CMQCFC.MQET_MQSC);
            request.addParameter(CMQCFC.MQCACF_ESCAPE_TEXT, "DISPLAY QLOCAL(DEV.QUEUE.1) MAXDEPTH");
            String text = agent.send(request)[0].getStringParameterValue(CMQCFC.MQCACF_ESCAPE_TEXT);
            same(true, text.contains("MAXDEPTH(5000)"));
        });
    }

    public static void main(String[] args) throws Exception {
        queueManager = Common.connect(Integer.parseInt(args[0]), "DEV.ADMIN.SVRCONN", "QM1");
        agent = new PCFMessageAgent(queueManager);
        List<Runnable> parts = Arrays.asList(Administration::inquire, Administration::define, Administration::refuse);
        parts.forEach(Runnable::run);
        agent.disconnect();
        Common.close(queueManager);
        System.out.println(passed + " passed, " + failed + " failed");
        System.exit(failed == 0 ? 0 : 1);
    }
}
