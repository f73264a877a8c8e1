// The PCF status inquiries of monitors such as OpenTelemetry's.

import com.ibm.mq.MQMessage;
import com.ibm.mq.MQQueueManager;
import com.ibm.mq.constants.CMQC;
import com.ibm.mq.constants.CMQCFC;
import com.ibm.mq.headers.pcf.PCFMessage;
import com.ibm.mq.headers.pcf.PCFMessageAgent;
import java.util.Hashtable;
import java.util.Map;
import javax.jms.Connection;

final class Monitor {
    private Monitor() { }

    public static void refreshReportsTheConfiguration() throws Exception {
        MQQueueManager manager = new MQQueueManager("", new Hashtable<>(Map.of(CMQC.HOST_NAME_PROPERTY, "127.0.0.1",
                CMQC.PORT_PROPERTY, Rig.PORT, CMQC.CHANNEL_PROPERTY, "DEV.ADMIN.SVRCONN")));
        PCFMessageAgent agent = new PCFMessageAgent(manager);
        PCFMessage enable = new PCFMessage(CMQCFC.MQCMD_CHANGE_Q_MGR);
        enable.addParameter(CMQC.MQIA_CONFIGURATION_EVENT, CMQCFC.MQEVR_ENABLED);
        agent.send(enable);
        PCFMessage refresh = new PCFMessage(CMQCFC.MQCMD_REFRESH_Q_MGR);
        refresh.addParameter(CMQCFC.MQIACF_REFRESH_TYPE, CMQCFC.MQRT_CONFIGURATION);
        refresh.addParameter(CMQCFC.MQIACF_OBJECT_TYPE, CMQC.MQOT_Q_MGR);
        agent.send(refresh);
        // Enabling the events is a change, which has one event for the old attributes and one for the new.
        int[] reasons = {CMQC.MQRC_CONFIG_CHANGE_OBJECT, CMQC.MQRC_CONFIG_CHANGE_OBJECT, CMQC.MQRC_CONFIG_REFRESH_OBJECT};
        for (int reason : reasons) {
            MQMessage message = new MQMessage();
            manager.accessQueue("SYSTEM.ADMIN.CONFIG.EVENT", CMQC.MQOO_INPUT_SHARED).get(message);
            PCFMessage event = new PCFMessage(message);
            Rig.same(reason, event.getReason());
            Rig.same(100_000, event.getIntParameterValue(CMQC.MQIA_MAX_HANDLES));
        }
        agent.disconnect();
        manager.disconnect();
    }

    public static void statusHasWhatMonitorsAskFor() throws Exception {
        PCFMessageAgent agent = new PCFMessageAgent("127.0.0.1", Rig.PORT, "DEV.ADMIN.SVRCONN");
        try (Connection connection = Rig.connect()) {
            connection.createSession().createProducer(Rig.queue("")).send(connection.createSession().createMessage());
            PCFMessage request = new PCFMessage(CMQCFC.MQCMD_INQUIRE_CHANNEL_STATUS);
            request.addParameter(CMQCFC.MQCACH_CHANNEL_NAME, "DEV.APP.SVRCONN");
            int[] counters = {CMQCFC.MQIACH_MSGS, CMQCFC.MQIACH_BYTES_SENT, CMQCFC.MQIACH_BYTES_RECEIVED,
                CMQCFC.MQIACH_BUFFERS_SENT, CMQCFC.MQIACH_BUFFERS_RECEIVED, CMQCFC.MQIACH_MAX_SHARING_CONVS};
            PCFMessage[] sockets = agent.send(request);
            Rig.same(1, sockets.length);
            Rig.same(3, sockets[0].getIntParameterValue(CMQCFC.MQIACH_CURRENT_SHARING_CONVS));
            for (int counter : counters) {
                Rig.same(true, sockets[0].getIntParameterValue(counter) > 0);
            }
            Rig.same(true, (sockets[0].getStringParameterValue(CMQCFC.MQCACH_CHANNEL_START_DATE).trim()
                    + sockets[0].getStringParameterValue(CMQCFC.MQCACH_CHANNEL_START_TIME).trim()
                    + sockets[0].getStringParameterValue(CMQCFC.MQCACH_MCA_JOB_NAME).trim())
                    .matches("\\d{4}-\\d\\d-\\d{4}\\.\\d\\d\\.\\d\\d\\p{XDigit}{16}"));
        }
        PCFMessage request = new PCFMessage(CMQCFC.MQCMD_INQUIRE_Q_STATUS);
        request.addParameter(CMQC.MQCA_Q_NAME, "DEV.JMS.1");
        request.addParameter(CMQCFC.MQIACF_Q_STATUS_ATTRS, new int[] {CMQC.MQCA_Q_NAME, CMQCFC.MQIACF_CUR_Q_FILE_SIZE,
            CMQCFC.MQIACF_CUR_MAX_FILE_SIZE, CMQCFC.MQIACF_OLDEST_MSG_AGE, CMQCFC.MQIACF_UNCOMMITTED_MSGS,
            CMQCFC.MQIACF_EXPIRY_Q_COUNT, CMQCFC.MQIACF_Q_TIME_INDICATOR, CMQC.MQIA_CURRENT_Q_DEPTH});
        PCFMessage queue = agent.send(request)[0];
        Rig.same(1, queue.getIntParameterValue(CMQC.MQIA_CURRENT_Q_DEPTH));
        for (int zero : new int[] {CMQCFC.MQIACF_UNCOMMITTED_MSGS, CMQCFC.MQIACF_CUR_Q_FILE_SIZE, CMQCFC.MQIACF_CUR_MAX_FILE_SIZE}) {
            Rig.same(0, queue.getIntParameterValue(zero));
        }
        PCFMessage manager = agent.send(new PCFMessage(CMQCFC.MQCMD_INQUIRE_Q_MGR_STATUS))[0];
        for (int zero : new int[] {CMQCFC.MQIACF_RESTART_LOG_SIZE, CMQCFC.MQIACF_REUSABLE_LOG_SIZE, CMQCFC.MQIACF_ARCHIVE_LOG_SIZE}) {
            Rig.same(0, manager.getIntParameterValue(zero));
        }
        agent.disconnect();
    }
}
