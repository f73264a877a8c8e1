"""A device on Eclipse Paho that answers one request and makes one, at QoS 2. Arguments: PORT ID."""

import sys

import paho.mqtt.client as mqtt
from paho.mqtt.packettypes import PacketTypes
from paho.mqtt.properties import Properties

port, device = int(sys.argv[1]), sys.argv[2]
client = mqtt.Client(client_id=device, protocol=mqtt.MQTTv5)


def publish(topic: str, text: str, correlation: bytes, response_topic: str = "") -> mqtt.MQTTMessageInfo:
    properties = Properties(PacketTypes.PUBLISH)
    properties.CorrelationData = correlation
    if response_topic:
        properties.ResponseTopic = response_topic
    return client.publish(topic, text, qos=2, properties=properties)


def on_message(_client: mqtt.Client, _data: None, message: mqtt.MQTTMessage) -> None:
    text, correlation = message.payload.decode(), message.properties.CorrelationData
    if message.topic.endswith("/CMD"):
        publish(message.properties.ResponseTopic, f"{device} got {text}", correlation)
        publish(f"devices/{device}/out/DEV.QUEUE.2", "time?", b"request 1", f"devices/{device}/in/ANSWERS")
    else:
        print(f"{correlation.decode()}: {text}", flush=True)


client.on_message = on_message
client.connect("127.0.0.1", port)
client.subscribe(f"devices/{device}/in/#", qos=2)
client.loop_forever()
