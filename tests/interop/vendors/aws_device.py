"""A device on AWS's library for Python, for check.py. usage: aws_device.py 3|5 DEVICE"""

import sys
import time
from queue import Queue
from typing import Any

from awscrt import mqtt, mqtt5
from awsiot import iotjobs, iotshadow, mqtt5_client_builder, mqtt_connection_builder


def connect(version: str, device: str) -> Any:
    """Connects with a persistent session."""
    options = {
        "endpoint": "localhost",
        "port": 8883,
        "client_id": device,
        "ca_filepath": "ca.pem",
        "cert_filepath": f"{device}.pem",
        "pri_key_filepath": f"{device}.key",
    }
    if version == "5":
        rejoin = mqtt5.ClientSessionBehaviorType.REJOIN_ALWAYS
        client = mqtt5_client_builder.mtls_from_path(session_behavior=rejoin, session_expiry_interval_sec=3600, **options)
        connection = client.new_connection()
    else:
        connection = mqtt_connection_builder.mtls_from_path(clean_session=False, **options)
    connection.connect().result()
    return connection


def main(version: str, device: str) -> None:
    connection = connect(version, device)
    jobs = iotjobs.IotJobsClient(connection)
    shadow = iotshadow.IotShadowClient(connection)
    received: Queue[str] = Queue()
    subscriptions = [
        (
            jobs.subscribe_to_next_job_execution_changed_events,
            iotjobs.NextJobExecutionChangedSubscriptionRequest(thing_name=device),
            mqtt.QoS.AT_LEAST_ONCE,
            lambda event: received.put(f"job {event.execution.job_id}"),
        ),
        (
            jobs.subscribe_to_start_next_pending_job_execution_accepted,
            iotjobs.StartNextPendingJobExecutionSubscriptionRequest(thing_name=device),
            mqtt.QoS.AT_LEAST_ONCE,
            lambda response: received.put(f"started {response.execution.job_id}"),
        ),
        (
            jobs.subscribe_to_update_job_execution_accepted,
            iotjobs.UpdateJobExecutionSubscriptionRequest(thing_name=device, job_id="+"),
            mqtt.QoS.AT_LEAST_ONCE,
            lambda _: received.put("updated"),
        ),
        (
            shadow.subscribe_to_shadow_delta_updated_events,
            iotshadow.ShadowDeltaUpdatedSubscriptionRequest(thing_name=device),
            mqtt.QoS.AT_MOST_ONCE,
            lambda event: received.put(f"delta {event.state['rate']}"),
        ),
        (
            shadow.subscribe_to_named_shadow_delta_updated_events,
            iotshadow.NamedShadowDeltaUpdatedSubscriptionRequest(thing_name=device, shadow_name="pump-1"),
            mqtt.QoS.AT_LEAST_ONCE,
            lambda event: received.put(f"named delta {event.state['rate']}"),
        ),
    ]
    # The library discards the messages that arrive before their subscription.
    time.sleep(0.3)
    for subscribe, request, qos, handler in subscriptions:
        subscribe(request, qos, handler)[0].result()
    for _ in range(3):
        print(received.get(), flush=True)

    start = iotjobs.StartNextPendingJobExecutionRequest(thing_name=device)
    jobs.publish_start_next_pending_job_execution(start, mqtt.QoS.AT_LEAST_ONCE).result()
    print(received.get(), flush=True)
    update = iotjobs.UpdateJobExecutionRequest(thing_name=device, job_id="job-1", status=iotjobs.JobStatus.SUCCEEDED)
    jobs.publish_update_job_execution(update, mqtt.QoS.AT_LEAST_ONCE).result()
    print(received.get(), flush=True)
    connection.publish("$aws/rules/store/telemetry", "done", mqtt.QoS.AT_LEAST_ONCE)[0].result()
    connection.disconnect().result()


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2])
